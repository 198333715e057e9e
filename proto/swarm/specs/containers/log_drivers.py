"""The log drivers for the output of containers, and their options.

With every driver except `none`, the node also keeps a rotated log of limited size, which `service logs` reads.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from urllib.parse import quote_plus, urlsplit

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import check_count, check_text, in_field, refuse
from swarm.specs.syntax.fields import assignments
from swarm.specs.syntax.quantities import byte_count, count, truth
from swarm.specs.syntax.setting import Flag, Given, Setting, SettingContext
from swarm.specs.templates import SAMPLE, Values, expanded
from swarm.text.host_names import in_ascii
from swarm.v1 import types_pb2 as types

DEFAULT_DRIVER = "json-file"
DEFAULT_SIZE = 64 << 20  # bytes of one task's log
DEFAULT_FILES = 4
SMALLEST_SIZE = 4096
MAX_OPTIONS = 64
MAX_PATTERN_BYTES = 256 << 10  # memory for RE2 to compile and match one regular expression
TAG_PLACEHOLDERS = (".ID", ".FullID", ".Name", ".ImageName", ".DaemonName")  # besides those of services

FACILITIES = (
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "ntp", "security",
    "console", "solaris-cron", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
)  # fmt: skip
SYSLOG_FORMATS = ("rfc3164", "rfc5424", "rfc5424micro")

type Check = Callable[[str, str], object]  # (value, name of the option) → raises InvalidArgument


def _text(value: str, where: str) -> None:
    check_text(where, value)


def _size(value: str, where: str) -> None:
    if byte_count(value, where) < SMALLEST_SIZE:
        raise InvalidArgument(f"{where} {value!r} is too small; give at least {SMALLEST_SIZE} bytes")


def _files(value: str, where: str) -> None:
    if not count(value, where, 1000):
        raise InvalidArgument(f"{where} {value!r}: must be at least 1")


def _tag(value: str, where: str) -> None:
    check_text(where, value)
    expanded(value, Values({**SAMPLE.plain, **dict.fromkeys(TAG_PLACEHOLDERS, "1")}, is_sample=True))


def _pattern(value: str, where: str) -> Callable[[str], object]:
    """Returns the search for a regular expression. RE2 has the syntax of Docker's and needs linear time."""
    import re2  # imported here to keep `--help` fast

    check_text(where, value)
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, MAX_PATTERN_BYTES
    try:
        search: Callable[[str], object] = re2.compile(value, options).search
    except re2.error as error:
        reason = error.args[0].decode(errors="replace")[:200]
        raise InvalidArgument(f"{where} {value[:80]!r} is not a regular expression in RE2 syntax: {reason}") from error
    return search


def _one_of(*words: str) -> Check:
    def check(value: str, where: str) -> None:
        if value not in words:
            raise InvalidArgument(f"{where} {value!r} is not known; write {' or '.join(words)}")

    return check


def _facility(value: str, where: str) -> None:
    if value not in FACILITIES and not (value.isdecimal() and int(value) < len(FACILITIES)):
        raise InvalidArgument(f"{where} {value!r} is not a facility; use one of {', '.join(FACILITIES)}")


def _address(*schemes: str) -> Check:
    def check(value: str, where: str) -> None:
        server_address(value, schemes, where)

    return check


def server_address(value: str, schemes: Sequence[str], where: str) -> tuple[str, str, int]:
    """Parses `tcp://HOST:PORT` or `unix:///PATH` into (scheme, host or path, port). The port is 0 if none is given.
    Raises InvalidArgument."""
    parts = urlsplit(value if "://" in value else f"{schemes[0]}://{value}")
    try:
        host, port = in_ascii(parts.hostname or ""), parts.port or 0
    except ValueError:
        host, port = "", -1
    place = parts.path if parts.scheme.startswith("unix") else host
    if parts.scheme not in schemes or port < 0 or not place:
        raise InvalidArgument(
            f"{where} {value!r} is not an address; write {schemes[0]}://HOST:PORT (other schemes: {', '.join(schemes[1:])})"
        )
    return parts.scheme, place, port


def sends_to_server(log: types.LogDriver) -> bool:
    """Whether the node passes the output on to anything but the host's own log."""
    return log.name == "fluentd" or "syslog-address" in log.options


FLUENTD_SCHEMES = ("tcp", "unix")
SYSLOG_SCHEMES = ("udp", "tcp", "tcp+tls", "unix", "unixgram")

_ATTRIBUTES: Mapping[str, Check] = {"labels": _text, "labels-regex": _pattern, "env": _text, "env-regex": _pattern}
_FILE: Mapping[str, Check] = {
    "max-size": _size,
    "max-file": _files,
    "compress": truth,
    "mode": _one_of("blocking", "non-blocking"),  # the same here: the kernel buffers the writes to the file
    "max-buffer-size": byte_count,
    "tag": _tag,
    **_ATTRIBUTES,
}
_SHIPPED: Mapping[str, Check] = {
    "tag": _tag,
    "mode": _one_of("non-blocking"),  # the only mode, because no driver ever blocks a container
    "cache-max-size": _size,
    "cache-max-file": _files,
}
OPTIONS: Mapping[str, Mapping[str, Check]] = {
    "json-file": _FILE,
    "local": _FILE,
    "none": {},
    "syslog": {
        "syslog-address": _address(*SYSLOG_SCHEMES),
        "syslog-facility": _facility,
        "syslog-format": _one_of(*SYSLOG_FORMATS),
        "syslog-tls-ca-cert": _text,
        "syslog-tls-cert": _text,
        "syslog-tls-key": _text,
        "syslog-tls-skip-verify": truth,
        **_SHIPPED,
    },
    "journald": {**_SHIPPED, **_ATTRIBUTES},
    "fluentd": {
        "fluentd-address": _address(*FLUENTD_SCHEMES),
        "fluentd-async": _one_of("true"),
        "fluentd-request-ack": truth,
        "fluentd-sub-second-precision": truth,
        **_SHIPPED,
        **_ATTRIBUTES,
    },
}


def file_limit(log: types.LogDriver) -> int:
    """How many bytes of a task's output the node keeps. 0 means none."""
    if log.name == "none":
        return 0
    options = log.options
    size = options.get("max-size") or options.get("cache-max-size")
    files = options.get("max-file") or options.get("cache-max-file") or "1"
    return (byte_count(size, "max-size") if size else DEFAULT_SIZE) * int(files)


def file_count(log: types.LogDriver) -> int:
    """Into how many files the node divides `file_limit`. Never 1, because then rotation would delete all output."""
    files = int(log.options.get("max-file") or log.options.get("cache-max-file") or "1")
    return files if files > 1 else DEFAULT_FILES


def compresses(log: types.LogDriver) -> bool:
    """Whether the node compresses rotated files. As in Docker, that is the default of the driver `local`."""
    return truth(log.options["compress"], "compress") if "compress" in log.options else log.name == "local"


def attributes(options: Mapping[str, str], labels: Mapping[str, str], environment: Iterable[str]) -> dict[str, str]:
    """The labels and variables of a container that the options `labels`, `env` and their `-regex` forms select."""
    variables = dict(entry.partition("=")[::2] for entry in environment)
    chosen = {}
    for option, source in (("labels", labels), ("env", variables)):
        keys = options.get(option, "").split(",")
        if pattern := options.get(f"{option}-regex"):
            keys += filter(_pattern(pattern, f"{option}-regex"), sorted(source))
        chosen.update({key: source[key] for key in keys if key in source})
    return chosen


def details(
    options: Mapping[str, str], labels: Mapping[str, str], environment: Iterable[str], values: Mapping[str, str]
) -> str:
    """The attributes and the tag, as `docker logs --details` shows them. Placeholders that `values` lacks are empty."""
    chosen = attributes(options, labels, environment)
    if options.get("tag"):
        chosen["tag"] = expanded(options["tag"], Values({**dict.fromkeys(SAMPLE.plain, ""), **values}))
    return ",".join(f"{quote_plus(key)}={quote_plus(value)}" for key, value in sorted(chosen.items()))


def tag_values(container_id: str, name: str, image: str) -> dict[str, str]:
    """The values of TAG_PLACEHOLDERS."""
    return dict(zip(TAG_PLACEHOLDERS, (container_id[:12], container_id, name, image, "swarm"), strict=True))


class LogDriver(Setting):
    """`--log-driver` and `--log-opt`. A new driver clears the options, because they belong to the old one."""

    title = "Log driver"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (
            Flag("log-driver", "|".join(OPTIONS), "Where the output of the containers goes (default json-file)"),
            Flag("log-opt", "KEY=VALUE", "Option of the log driver", repeated=True),
        )

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        if "log-driver" in given:
            spec.task.log.CopyFrom(types.LogDriver(name=given["log-driver"]))
        if given.get("log-opt"):
            spec.task.log.options.update(assignments(given["log-opt"], "--log-opt"))

    def check(self, spec: types.ServiceSpec) -> None:
        name, options = spec.task.log.name or DEFAULT_DRIVER, spec.task.log.options
        if name not in OPTIONS:
            raise refuse("task.log.name", f"{name!r} is not a log driver; use one of {', '.join(OPTIONS)}")
        check_count("task.log.options", len(options), MAX_OPTIONS)
        known = OPTIONS[name]
        for key, value in sorted(options.items()):
            if key not in known:
                there = f"its options are {', '.join(known)}" if known else "it has no options"
                raise refuse("task.log.options", f"the log driver {name} does not know {key!r}; {there}")
            with in_field("task.log.options"):
                known[key](value, key)
        if "max-buffer-size" in options and options.get("mode") != "non-blocking":
            raise refuse(
                "task.log.options", "max-buffer-size is only supported with mode=non-blocking; add that option"
            )

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        log = spec.task.log
        if log.name or log.options:
            yield " ".join((log.name or DEFAULT_DRIVER, *(f"{key}={log.options[key]}" for key in sorted(log.options))))
