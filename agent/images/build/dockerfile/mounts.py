"""The mounts of `RUN --mount`."""

import csv
import posixpath
import re
from typing import Literal

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Instruction
from swarm.specs.syntax import quantities
from swarm.text.escaping import quoted

from agent.images.build.dockerfile.state import Scope, State, absolute
from agent.images.build.graph import BindMount, CacheMount, Mount, SecretMount, SshMount, TmpfsMount

_ALIASES = {"src": "source", "dst": "target", "destination": "target", "readonly": "ro", "readwrite": "rw"}
_OPTIONS = {
    "bind": ("target", "source", "from", "ro", "rw"),
    "cache": ("target", "id", "sharing", "source", "from", "ro", "rw", "mode", "uid", "gid"),
    "tmpfs": ("target", "size"),
    "secret": ("target", "id", "source", "env", "required", "mode", "uid", "gid"),
    "ssh": ("target", "id", "required", "mode", "uid", "gid"),
}
_IGNORED = ("id", "source", "ro", "rw")  # Docker accepts these for every type
_SHARING: tuple[Literal["shared", "private", "locked"], ...] = ("shared", "private", "locked")


def mount_sources(instruction: Instruction) -> list[str]:
    """The `from` of each mount that has one."""
    return [name for text in instruction.flags.get("mount", ()) if (name := _options(text).get("from"))]


def plan_mounts(state: State, instruction: Instruction, scope: Scope) -> list[Mount]:
    mounts: list[Mount] = []
    agents = 0
    for text in instruction.flags.get("mount", ()):
        options = {key: value if key == "from" else state.expand.word(value) for key, value in _options(text).items()}
        state.budget.spend(len(state.directory))
        kind = options.pop("type", "bind").lower()
        _check_options(kind, options, scope)
        if kind == "ssh":
            options["target"] = options.get("target") or f"/run/buildkit/ssh_agent.{agents}"
            agents += 1
        mounts.append(_mount(kind, options, state.directory, scope))
    return mounts


def _options(text: str) -> dict[str, str]:
    try:
        fields = next(csv.reader([text], strict=True))
    except csv.Error:
        raise InvalidArgument(f"the mount {quoted(text)} is not a list of KEY=VALUE with commas between them") from None
    options = {}
    for field in fields:
        written, equals, value = field.partition("=")
        key = _ALIASES.get(written.lower(), written.lower())
        if not equals and key not in ("ro", "rw", "required"):
            raise InvalidArgument(f"the mount option {quoted(field)} needs a value; write KEY=VALUE")
        options[key] = value if equals else "true"
    return options


def _check_options(kind: str, options: dict[str, str], scope: Scope) -> None:
    if kind not in _OPTIONS:
        raise InvalidArgument(f"{quoted(kind)} is not a type of mount; there are {', '.join(_OPTIONS)}")
    for key in options:
        if key in _OPTIONS[kind]:
            continue
        if key not in _IGNORED:
            raise InvalidArgument(f"a {kind} mount has no option {quoted(key)}; it has {', '.join(_OPTIONS[kind])}")
        scope.warn(f"the option {key} has no effect on a {kind} mount")


def _mount(kind: str, options: dict[str, str], directory: str, scope: Scope) -> Mount:
    if kind == "secret":
        return _secret(options, directory)
    target = _target(options.get("target", ""), directory)
    if kind == "tmpfs":
        return TmpfsMount(target, quantities.byte_count(options.get("size", "0"), "size"))
    if kind == "ssh":
        required = _switch(options, "required", default=False)
        return SshMount(target, options.get("id") or "default", required, *_permissions(options, 0o600))
    tree = scope.source(options["from"]) if options.get("from") else None
    path = absolute("/", options.get("source", ""))
    writable = _switch(options, "rw", default=not _switch(options, "ro", default=kind == "bind"))
    if kind == "bind":
        return BindMount(target, tree or scope.context, path, writable)
    sharing = next((mode for mode in _SHARING if mode == options.get("sharing", "shared").lower()), None)
    if sharing is None:
        raise InvalidArgument(f"sharing must be one of {', '.join(_SHARING)}, not {quoted(options['sharing'])}")
    name = options.get("id") or posixpath.normpath(options.get("target") or ".")
    if namespace := scope.build_args.get("BUILDKIT_CACHE_MOUNT_NS"):
        name = f"{namespace}/{name}"
    return CacheMount(target, name, sharing, not writable, tree, path, *_permissions(options, 0o755))


def _secret(options: dict[str, str], directory: str) -> SecretMount:
    if options.get("id") and options.get("source"):
        raise InvalidArgument("a secret mount has both id and source; keep id, and give the file with --secret")
    target, variable = options.get("target", ""), options.get("env", "")
    name = options.get("id") or options.get("source") or posixpath.basename(target)
    if not name:
        raise InvalidArgument("a secret mount needs an id or a target")
    if not target and not variable:
        target = f"/run/secrets/{posixpath.basename(name)}"
    required = _switch(options, "required", default=False)
    return SecretMount(target and _target(target, directory), name, variable, required, *_permissions(options, 0o400))


def _target(written: str, directory: str) -> str:
    target = absolute(directory, written)
    if target == "/":
        raise InvalidArgument("a mount needs a target other than /; add target=PATH, or set WORKDIR before it")
    return target


def _switch(options: dict[str, str], key: str, *, default: bool) -> bool:
    value = options.get(key, str(default)).lower()
    if value not in ("true", "t", "1", "false", "f", "0"):
        raise InvalidArgument(f"the mount option {key} must be true or false, not {quoted(value)}")
    return value in ("true", "t", "1")


def _permissions(options: dict[str, str], default_mode: int) -> tuple[int, int, int]:
    """The mode, uid and gid that the options of a mount ask for."""
    mode = options.get("mode", f"{default_mode:o}")
    if not re.fullmatch("0*[0-7]{1,4}", mode):
        raise InvalidArgument(f"the mode {quoted(mode)} is not valid; write it in octal, such as 0755")
    uid, gid = (quantities.count(options.get(key, "0"), key, 2**32 - 2) for key in ("uid", "gid"))
    return int(mode, 8), uid, gid
