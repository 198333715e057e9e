"""The settings of health checks and of readiness."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote

from swarm.basics.clock import seconds_of
from swarm.specs.syntax.checks import check_text, refuse
from swarm.specs.syntax.setting import Flag, Given, One, Section, Setting, SettingContext, Switch, exclude
from swarm.specs.syntax.values import MAX_UINT32, Count, Span, Words
from swarm.v1 import types_pb2 as types

DEFAULT_START_TIMEOUT = 60.0  # seconds
CHECK_SPAN = Span(minimum=0.001)
_URL = re.compile(r"(http|grpc|tcp)://([A-Za-z0-9_.-]*)(:[0-9]{1,5})?(/[!-\"$-~]*)?")
_EXAMPLES = {"http": "http://localhost:8000/health", "grpc": "grpc://localhost:50051", "tcp": "tcp://localhost:5432"}


class CheckUrl(NamedTuple):
    scheme: str
    host: str  # the Host header
    port: int
    target: str  # path and query

    @property
    def grpc_service(self) -> str:
        """The name that a gRPC check asks for. Empty for the whole server."""
        return unquote(self.target.removeprefix("/"))


def parse_check_url(text: str, where: str, schemes: Sequence[str] = tuple(_EXAMPLES)) -> CheckUrl:
    """Parses the URL of a health or readiness check. Raises InvalidArgument."""
    check_text(where, text)
    if match := _URL.fullmatch(text):
        scheme, host, port, target = match.groups("")
        url = CheckUrl(scheme, (host or "localhost") + port, int(port[1:] or 80), target or "/")
        is_own_port = port and not target and host in ("", "localhost", "127.0.0.1")
        is_complete = {"http": True, "grpc": port, "tcp": is_own_port}[scheme]
        if scheme in schemes and is_complete and 0 < url.port < 1 << 16:
            return url
    *others, last = (_EXAMPLES[scheme] for scheme in schemes)
    raise refuse(where, f"{text[:80]!r} must look like {', '.join(others)} or {last}")


def start_timeout(spec: types.ServiceSpec) -> float:
    """Seconds in which a new task must become ready. With 0, no port is awaited, and a readiness check has no limit."""
    container = spec.task.container
    return seconds_of(container.start_timeout) if container.HasField("start_timeout") else DEFAULT_START_TIMEOUT


def has_check(config: types.HealthConfig) -> bool:
    """Whether it names a check of its own."""
    return config.test[0] != "NONE" if config.test else bool(config.url)


class Check(Setting):
    """What a check does: `--PREFIX-cmd` runs a command, `--PREFIX-url` connects to a port, and the flag `off` disables it."""

    def __init__(self, prefix: str, field: str, off: Flag) -> None:
        self.title = f"{field.capitalize()} check"
        self._prefix, self._field, self._off = prefix, field, off

    def _config(self, spec: types.ServiceSpec) -> types.HealthConfig:
        config: types.HealthConfig = getattr(spec.task.container, self._field)
        return config

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (
            Flag(f"{self._prefix}-cmd", "COMMAND", f"Command of the {self._field} check"),
            Flag(
                f"{self._prefix}-url",
                "URL",
                f"{self.title} without a command: http://localhost:80/up, grpc://localhost:80, tcp://localhost:80",
            ),
            self._off,
        )

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        others = [flag for flag in given if flag.startswith(f"{self._prefix}-")]
        config, by_command, by_url = self._config(spec), f"{self._prefix}-cmd", f"{self._prefix}-url"
        if given.get(self._off.name):
            exclude(given, self._off.name, others)
            config.CopyFrom(types.HealthConfig(test=["NONE"]))
        elif others and list(config.test) == ["NONE"]:
            config.ClearField("test")
        command, url = given.get(by_command), given.get(by_url)
        if url:
            exclude(given, by_url, [by_command] if command else [])
            parse_check_url(url, f"--{by_url}")
        if command is not None or url is not None:
            config.url = url or ""
            # A list comes from a Compose file, and runs without a shell.
            config.test[:] = (
                ["CMD", *command] if isinstance(command, list) else ["CMD-SHELL", command] if command else []
            )

    def check(self, spec: types.ServiceSpec) -> None:
        if url := self._config(spec).url:
            parse_check_url(url, f"task.container.{self._field}.url")
        test, field = self._config(spec).test, f"task.container.{self._field}.test"
        if not test:
            return
        Words("").check(field, test)
        if test[0] not in ("NONE", "CMD", "CMD-SHELL"):
            raise refuse(field, f"begins with {test[0]!r}; it must begin with CMD, CMD-SHELL or NONE")
        if test[0] == "NONE" and len(test) > 1:
            raise refuse(field, "NONE takes no command")
        if test[0] == "CMD" and len(test) < 2:
            raise refuse(field, "CMD needs an executable to run")
        if test[0] == "CMD-SHELL" and len(test) != 2:
            raise refuse(field, "CMD-SHELL needs exactly one line for the shell")

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        text = " ".join(self._config(spec).test) or self._config(spec).url
        return (text,) if text else ()


class ReadinessCheck(Check):
    """The setting for the readiness check. It needs a URL or a command, because images have none to inherit."""

    def check(self, spec: types.ServiceSpec) -> None:
        super().check(spec)
        config = spec.task.container.readiness
        if config.ByteSize() and not (config.test or config.url):
            raise refuse("task.container.readiness", "needs a URL (--ready-url) or a command (--ready-cmd)")


HEALTH_CHECK = Check("health", "health", Flag("no-healthcheck", "", "Disable the health check, including the image's"))

_READINESS = "task.container.readiness"
READINESS = Section("Readiness", (
    ReadinessCheck("ready", "readiness", Flag("no-readycheck", "", "Disable the readiness check")),
    One("ready-interval", f"{_READINESS}.interval", CHECK_SPAN, "Time between readiness checks (default 5s)", title="Interval"),
    One("ready-timeout", f"{_READINESS}.timeout", CHECK_SPAN, "Timeout of a readiness check (default 5s)", title="Timeout"),
    One("ready-retries", f"{_READINESS}.retries", Count(MAX_UINT32),
        "Consecutive failed checks until a task gets no traffic (default 3)", title="Retries"),
    One("ready-delay", f"{_READINESS}.delay", Span(), "Time from the start to the first readiness check", title="Delay"),
    One("start-timeout", "task.container.start_timeout", Span(),
        "Time for a new task to open its port and become ready (default 60s; 0: wait for no port)", title="Start timeout"),
    Switch("no-route-check", "no_route_check", "Let a new task serve even if it answers / with 5xx and the old one does not",
        title="No route check"),
))  # fmt: skip
