"""The settings of a service's containers."""

import ipaddress
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import HOST_GATEWAY, MAX_HOST_NAME, is_domain, is_host_name, some_of
from swarm.specs.containers import devices
from swarm.specs.containers.cdi import Devices, Gpus
from swarm.specs.containers.files import Files
from swarm.specs.containers.health import CHECK_SPAN, HEALTH_CHECK, parse_check_url
from swarm.specs.containers.secret_variables import SCHEME, bind_secrets
from swarm.specs.images.references import parse_image_reference
from swarm.specs.storage.volumes import check_volume_mount
from swarm.specs.syntax import fields, wording
from swarm.specs.syntax.checks import check_labels, check_text, in_field, refuse
from swarm.specs.syntax.env_files import raw_lines
from swarm.specs.syntax.setting import Flag, Given, Many, One, Pairs, Section, Setting, SettingContext, Switch, unique
from swarm.specs.syntax.values import MAX_TEXT, MAX_UINT32, Count, Number, Span, Text, Words
from swarm.text.signals import parse_signal
from swarm.v1 import types_pb2 as types

MAX_TMPFS_MODE = 0o7777
MAX_USER = 256  # characters of a user's or group's name
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_CAPABILITY = re.compile(r"(?i)(cap_)?[a-z_]+|all")
_SYSCTL = re.compile(r"[a-z0-9_]+([./][a-zA-Z0-9_*-]+)+")
_ULIMITS = (
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio", "rttime",
    "sigpending", "stack",
)  # fmt: skip


def check_image(field: str, image: str) -> None:
    with in_field(field):
        parse_image_reference(image)


def check_program(field: str, words: Sequence[str]) -> None:
    if not words[0]:
        raise refuse(field, "its first word, the executable, is empty")


def check_directory(field: str, path: str) -> None:
    if not path.startswith("/"):
        raise refuse(field, f"{path!r} must be an absolute path in the container")


def check_user(field: str, user: str) -> None:
    if not _has_no_spaces(user) or len(user) > MAX_USER or user.count(":") > 1:
        raise refuse(field, f"{user[:80]!r} is not USER or USER:GROUP")


def check_group(field: str, group: str) -> None:
    if not _has_no_spaces(group) or not 0 < len(group) <= MAX_USER or ":" in group:
        raise refuse(field, f"{group[:80]!r} is not a group; write a name or a number")


def check_signal(field: str, name: str) -> None:
    with in_field(field):
        parse_signal(name)


def check_hook_url(field: str, url: str) -> None:
    parse_check_url(url, field, ("http", "tcp"))


def check_variable(field: str, entry: str) -> None:
    name, equals, _ = entry.partition("=")
    if not equals or not name or any(character.isspace() for character in name):
        raise refuse(field, f"{entry[:80]!r} is not of the form NAME=VALUE")
    check_text(field, entry, maximum=MAX_TEXT)


def check_host_name(field: str, name: str) -> None:
    if not is_host_name(name):
        raise refuse(field, f"{name!r} is not a host name of at most {MAX_HOST_NAME} characters")


def check_host(field: str, line: str) -> None:
    address, *names = line.split() or [""]
    if not names or not (address == HOST_GATEWAY or _is_address(address)) or not all(map(is_domain, names)):
        raise refuse(field, f"{line!r} is not `ADDRESS NAME`")


def check_name_server(field: str, server: str) -> None:
    if not _is_address(server):
        raise refuse(field, f"{server!r} is not an IP address")


def check_search_domain(field: str, domain: str) -> None:
    if domain != "." and not is_domain(domain.strip(".")):
        raise refuse(field, f"{domain!r} is not a domain")


def check_resolver_option(field: str, option: str) -> None:
    if not option or not _has_no_spaces(option):
        raise refuse(field, f"{option!r} is not a resolver option")


def check_sysctls(field: str, settings: Mapping[str, str]) -> None:
    for key, value in settings.items():
        if not _SYSCTL.fullmatch(key):
            raise refuse(field, f"{key!r} is not a kernel parameter, such as net.core.somaxconn")
        check_text(f"{field}.{key}", value)


def check_ulimit(field: str, limit: types.Ulimit) -> None:
    if limit.name not in _ULIMITS:
        raise refuse(field, f"{limit.name!r} is not a limit; known are {', '.join(_ULIMITS)}")
    if limit.soft < -1 or limit.hard < -1:
        raise refuse(f"{field}.{limit.name}", "must be -1 (unlimited) or more")
    if limit.hard != -1 and (limit.soft == -1 or limit.soft > limit.hard):
        raise refuse(f"{field}.{limit.name}", f"the soft limit {limit.soft} is above the hard limit {limit.hard}")


def check_mount(field: str, mount: types.Mount) -> None:
    field = f"{field}[{mount.target}]"
    check_text(f"{field}.target", mount.target)
    check_text(f"{field}.source", mount.source)
    if not mount.target.startswith("/"):
        raise refuse(f"{field}.target", f"{mount.target!r} must be an absolute path in the container")
    if _plain_path(mount.target) == "/" or ".." in mount.target.split("/"):
        raise refuse(f"{field}.target", f"{mount.target!r} cannot be mounted over")
    if mount.type == types.MOUNT_TYPE_BIND:
        if not mount.source.startswith("/"):
            raise refuse(f"{field}.source", f"a bind mount needs an absolute path of the host, not {mount.source!r}")
    elif mount.type == types.MOUNT_TYPE_VOLUME:
        check_volume_mount(field, mount)
    elif mount.type == types.MOUNT_TYPE_TMPFS:
        if mount.source:
            raise refuse(f"{field}.source", "a tmpfs mount has no source; leave it out")
    else:
        raise refuse(f"{field}.type", "use bind, volume or tmpfs")
    if mount.type != types.MOUNT_TYPE_VOLUME and mount.HasField("volume"):
        raise refuse(f"{field}.volume", "options of volumes are for mounts of type volume only")
    with in_field(f"{field}.propagation"):  # the runtime would take any other word as a mount option
        fields.propagation(mount.propagation)
    _check_tmpfs_options(field, mount)


def _check_tmpfs_options(field: str, mount: types.Mount) -> None:
    if mount.type != types.MOUNT_TYPE_TMPFS and any(each.name.startswith("tmpfs_") for each, _ in mount.ListFields()):
        raise refuse(field, "size, mode, uid, gid and exec are for tmpfs mounts only")
    if not set(mount.tmpfs_atime) <= set(fields.ATIME_OPTIONS):
        raise refuse(f"{field}.tmpfs_atime", f"use {', '.join(fields.ATIME_OPTIONS)}")
    if mount.tmpfs_size_bytes < 0:
        raise refuse(f"{field}.tmpfs_size_bytes", "must not be negative")
    if mount.tmpfs_mode > MAX_TMPFS_MODE:
        raise refuse(f"{field}.tmpfs_mode", f"{mount.tmpfs_mode:o} is not a file mode; give at most 7777 (octal)")


def show_mount(mount: types.Mount) -> str:  # noqa: C901
    kind = wording.enum_word(types.MountType.DESCRIPTOR, mount.type) or "volume"
    parts = [f"{kind} {mount.source or '-'} on {mount.target}"]
    if mount.read_only:
        parts.append("ro")
    if mount.propagation:
        parts.append(mount.propagation)
    if mount.create_source or mount.volume.create_subpath:
        parts.append("created if missing")
    if mount.tmpfs_size_bytes:
        parts.append(f"size {wording.memory(mount.tmpfs_size_bytes)}")
    if mount.tmpfs_mode or mount.tmpfs_mode_is_zero:
        parts.append(f"mode {mount.tmpfs_mode:04o}")
    if mount.tmpfs_uid or mount.tmpfs_gid:
        parts.append(f"owner {mount.tmpfs_uid}:{mount.tmpfs_gid}")
    if mount.tmpfs_exec:
        parts.append("exec")
    parts += mount.tmpfs_atime
    if mount.volume.subpath:
        parts.append(f"subpath {mount.volume.subpath}")
    if mount.volume.shared_as:
        parts.append(f"shared as {mount.volume.shared_as}")
    if mount.volume.mode:
        parts.append(f"mode {mount.volume.mode:04o}")
    if mount.volume.no_copy:
        parts.append("nocopy")
    parts += [f"{key}={value}" for key, value in sorted(mount.volume.spec.options.items())]
    return " ".join(parts)


def show_ulimit(limit: types.Ulimit) -> str:
    soft, hard = ("unlimited" if value == -1 else str(value) for value in (limit.soft, limit.hard))
    return f"{limit.name}={soft}:{hard}"


class HostNamespace(Text):
    """Whether a container uses a namespace of its host."""

    def parse(self, text: str, where: str) -> bool:
        if text not in ("host", "private", ""):
            raise InvalidArgument(f"{where} {text[:80]!r} is not possible for a service; write host or private")
        return text == "host"

    def check(self, field: str, value: bool) -> None:
        pass

    def show(self, value: bool) -> str:
        return "host"


class Image(One):
    """The setting for the image.

    It is a flag only for existing services; `service create` takes it as an argument. A new image clears the old digest and
    platforms, and the API finds the new ones."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return () if new else (Flag(self.flag, self.type.metavar, self.help, completes="image"),)

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        if self.flag in given:
            spec.task.container.image = given[self.flag]
            spec.task.container.ClearField("image_digest")
            spec.task.container.ClearField("image_in_swarm")
            if spec.task.HasField("placement"):
                spec.task.placement.ClearField("platforms")

    def check(self, spec: types.ServiceSpec) -> None:
        container = spec.task.container
        check_image(self.path, container.image)
        if container.image_digest and not _DIGEST.fullmatch(container.image_digest):
            raise refuse(
                f"{self.path}_digest", f"{container.image_digest!r} is not `sha256:` and 64 hexadecimal digits"
            )

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        container = spec.task.container
        digest = f"@{container.image_digest}" if container.image_digest else ""
        yield container.image + digest + (" (the swarm's own)" if container.image_in_swarm else "")


class Arguments(One):
    """The setting for the arguments. It is a flag only for existing services; `service create` takes them after the image."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return () if new else super().flags(new=new)


def file_variables(paths: Iterable[str], context: SettingContext) -> list[str]:
    """The entries of the files of --env-file. Raises InvalidArgument."""
    found = []
    for path in paths:
        lines = raw_lines(context.read_text(path), path)
        if quoted := [line.partition("=")[0] for line in lines if re.match(r"""[^=]*=(['"]).*\1\s*(#|$)""", line)]:
            context.warn(f"{path}: unlike Compose, --env-file keeps the quotes in the value of {some_of(quoted, 3)}")
        found += lines
    return found


class Environment(Many):
    """Environment variables, also from files. `--env NAME` takes the value from the user's own environment."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        files = Flag("env-file", "FILE", "File with a NAME=VALUE on each line", repeated=True)
        return (*super().flags(new=new), *([files] if new else []))

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        lines = file_variables(given.get("env-file") or (), context)
        if lines:
            given = {**given, self.flag: [*lines, *(given.get(self.flag) or ())]}
        super().apply(spec, given, context)
        written = [*(given.get(self.flag) or ()), *(given.get(self.add) or ())]
        bind_secrets(spec.task.container, self.parsed(written, f"--{self.flag}", context))

    def check(self, spec: types.ServiceSpec) -> None:
        super().check(spec)
        for entry in spec.task.container.service_variables.env:
            check_variable("task.container.service_variables", entry)
        for reference in spec.task.container.secret_variables:
            if not reference.name:
                raise refuse(self.path, f"{reference.target[:80]} names no secret; write {SCHEME}NAME")

    def parsed(self, texts: Iterable[str], where: str, context: SettingContext) -> list[Any]:
        return fields.environment(texts, context.environment, where)


class ExtraHosts(Many):
    """Lines for /etc/hosts. `--host-rm` removes a host name, or only one of its addresses."""

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        name, address = fields.split_host(word)
        return [line for line in items if line.split()[-1] != name or (address and line.split()[0] != address)]


class Mounts(Many):
    def check(self, spec: types.ServiceSpec) -> None:
        super().check(spec)
        targets = [_plain_path(mount.target) for mount in spec.task.container.mounts]
        unique(self.path, targets, "two mounts have the target {!r}")


class Ulimits(Many):
    def check(self, spec: types.ServiceSpec) -> None:
        super().check(spec)
        unique(self.path, [limit.name for limit in spec.task.container.ulimits], "{} is given twice")


class Capabilities(Setting):
    """The capabilities that a container gains or loses.

    If `--cap-add` names a dropped capability, it only cancels the drop. `--cap-drop` works the same way."""

    title = "Capabilities"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (
            Flag("cap-add", "CAPABILITY", "Add a capability", repeated=True),
            Flag("cap-drop", "CAPABILITY", "Drop a capability", repeated=True),
        )

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        added, dropped = spec.task.container.capabilities_add, spec.task.container.capabilities_drop
        for flag, into, out_of in (("cap-add", added, dropped), ("cap-drop", dropped, added)):
            for text in given.get(flag) or ():
                word = fields.capability(text, f"--{flag}")
                if word in out_of:
                    out_of.remove(word)
                elif word not in into:
                    into.append(word)

    def check(self, spec: types.ServiceSpec) -> None:
        for name in ("capabilities_add", "capabilities_drop"):
            for word in getattr(spec.task.container, name):
                if not _CAPABILITY.fullmatch(word):
                    raise refuse(f"task.container.{name}", f"{word!r} is not a capability, such as NET_ADMIN or ALL")

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        container = spec.task.container
        words = [f"+{word}" for word in container.capabilities_add] + [
            f"-{word}" for word in container.capabilities_drop
        ]
        return (" ".join(words),) if words else ()


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return _has_no_spaces(text)  # any text may follow the % in fe80::1%eth0


def _has_no_spaces(text: str) -> bool:
    """Whether the text is printable and has no spaces. An empty text passes."""
    return text.isprintable() and not any(character.isspace() for character in text)


def _plain_path(path: str) -> str:
    """The shortest form of an absolute path: `/a` for `//a`, `/./a` and `/a/`."""
    return posixpath.normpath("/" + path.lstrip("/"))  # normpath alone would keep two leading slashes


_BOX = "task.container"

CONTAINER = Section("Container", (
    Image("image", f"{_BOX}.image", Text("IMAGE"), "New image", title="Image"),
    One("entrypoint", f"{_BOX}.command", Words("COMMAND", check_program), "Override the image's entrypoint",
        title="Entrypoint"),
    Arguments("args", f"{_BOX}.args", Words("WORDS"), "New arguments, split like a shell command", title="Args"),
    Environment("env", f"{_BOX}.env", "NAME=VALUE", "Environment variable", short="e", noun="a variable", removed="NAME",
        title="Env", key=lambda entry: entry.partition("=")[0], check=check_variable),
    One("workdir", f"{_BOX}.directory", Text("DIR", check_directory), "Working directory", short="w", title="Dir"),
    One("user", f"{_BOX}.user", Text("USER[:GROUP]", check_user), "User of the processes", short="u", title="User"),
    Switch("non-root", f"{_BOX}.non_root", "Reject a task whose user is root", title="Non-root"),
    Many("group", f"{_BOX}.groups", "GROUP", "Supplementary group of the user", noun="a group", title="Groups",
        check=check_group),
    One("hostname", f"{_BOX}.hostname", Text("NAME", check_host_name), "Host name in the container", title="Hostname"),
    One("stop-signal", f"{_BOX}.stop_signal", Text("SIGNAL", check_signal), "Signal that stops a task",
        title="Stop signal"),
    One("stop-grace-period", f"{_BOX}.stop_grace_period", Span(), "Time between stop signal and SIGKILL (default 10s)",
        title="Stop grace"),
    One("pre-stop", f"{_BOX}.pre_stop.command", Words("COMMAND", check_program), "Command to run before the stop signal",
        title="Pre-stop"),
    One("pre-stop-url", f"{_BOX}.pre_stop.url", Text("URL", check_hook_url), "URL to request before the stop signal",
        title="Pre-stop URL"),
    One("pre-stop-sleep", f"{_BOX}.pre_stop.sleep", Span(), "Time to wait before the stop signal", title="Pre-stop sleep"),
    ExtraHosts("host", f"{_BOX}.hosts", "NAME:ADDRESS", "Line for /etc/hosts", noun="a line of /etc/hosts",
        removed="NAME[:ADDRESS]", title="Hosts", parse=fields.host, check=check_host,
        show_removed=lambda line: line.split()[-1]),
    Many("dns", f"{_BOX}.dns.nameservers", "ADDRESS", "Name server", noun="a name server", title="Name servers",
        check=check_name_server),
    Many("dns-search", f"{_BOX}.dns.search", "DOMAIN", "Search domain", noun="a search domain", title="Search domains",
        check=check_search_domain),
    Many("dns-option", f"{_BOX}.dns.options", "OPTION", "DNS option", noun="a DNS option",
        title="DNS options", check=check_resolver_option),
    HEALTH_CHECK,
    One("health-interval", f"{_BOX}.health.interval", CHECK_SPAN, "Time between checks (default 30s)",
        title="Health interval"),
    One("health-timeout", f"{_BOX}.health.timeout", CHECK_SPAN, "Timeout of a check (default 30s)",
        title="Health timeout"),
    One("health-retries", f"{_BOX}.health.retries", Count(MAX_UINT32),
        "Consecutive failed checks until unhealthy (default 3)", title="Health retries"),
    One("health-start-period", f"{_BOX}.health.start_period", Span(), "Startup time during which failed checks are ignored",
        title="Health start"),
    One("health-start-interval", f"{_BOX}.health.start_interval", CHECK_SPAN, "Time between checks while starting",
        title="Health start every"),
    One("health-delay", f"{_BOX}.health.delay", Span(), "Time after the start in which a healthy task is not checked again",
        title="Health delay"),
    Capabilities(),
    Switch("privileged", f"{_BOX}.privileged", "Give the tasks all capabilities and devices of their hosts",
        title="Privileged"),
    One("pid", f"{_BOX}.host_pid", HostNamespace("host|private"), "PID namespace of the tasks", title="PID namespace"),
    One("ipc", f"{_BOX}.host_ipc", HostNamespace("host|private"), "IPC namespace of the tasks", title="IPC namespace"),
    Gpus("gpus", "task.reservations.shared", "Shared device"),
    Devices("device", f"{_BOX}.devices", "DEVICE", "Device of the host: /dev/NAME[:/dev/NAME_INSIDE[:rwm]], or a CDI name",
        noun="a device", removed="NAME_INSIDE", title="Devices", parse=devices.device, key=lambda device: device.container,
        show=devices.show_device, check=devices.check_device),
    One("oom-score-adj", f"{_BOX}.oom_score_adj", Number(-1000, 1000),
        "OOM score adjustment (-1000 to 1000); higher is killed first", title="OOM score"),
    Pairs("sysctl", f"{_BOX}.sysctls", "Kernel parameter", noun="a kernel parameter", title="Sysctls",
        check=check_sysctls, values_needed=True),
    Ulimits("ulimit", f"{_BOX}.ulimits", "NAME=SOFT[:HARD]", "Resource limit", noun="a resource limit", removed="NAME",
        title="Ulimits", parse=fields.ulimit, key=lambda limit: limit.name, show=show_ulimit, check=check_ulimit),
    Pairs("container-label", f"{_BOX}.labels", "Label of the containers", noun="a label of the containers",
        title="Labels", check=check_labels),
    Switch("read-only", f"{_BOX}.read_only", "Mount the root filesystem read-only", title="Read-only"),
    Switch("no-new-privileges", f"{_BOX}.no_new_privileges", "Processes gain no privileges from setuid binaries",
        title="No new privileges"),
    Switch("tty", f"{_BOX}.tty", "Give the tasks a terminal", short="t", title="Terminal"),
    Switch("init", f"{_BOX}.init", "Run an init that forwards signals and reaps zombies", title="Init"),
    Mounts("mount", f"{_BOX}.mounts", "MOUNT", "type=volume,source=data,target=/data[,ro]", noun="a mount",
        removed="TARGET", title="Mount", parse=fields.mount, key=lambda mount: mount.target, show=show_mount,
        check=check_mount, lines=True),
    Files("secret", f"{_BOX}.secrets", "Secrets"),
    Files("config", f"{_BOX}.configs", "Configs"),
))  # fmt: skip
