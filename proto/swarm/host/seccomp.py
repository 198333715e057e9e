"""Builds the system call filter of a container: an allow list that grows with the container's capabilities.

The lists are in seccomp.json and follow Docker's default profile. Calls that they refuse fail with EPERM. Calls that they
or the host's libseccomp do not know fail with ENOSYS, so that libraries fall back to older ones.
Three calls have special rules:

* `clone` cannot create namespaces.
* `clone3` passes its flags in memory, which a filter cannot read. It fails with ENOSYS, so that libraries fall back to
  `clone`.
* `socket` rejects some address families. 32-bit programs can still open them through `socketcall`, which also passes
  its arguments in memory. The AppArmor profile of containers blocks that.

Containers with CAP_SYS_ADMIN can use `clone` and `clone3` without restriction.
"""

import errno
import functools
import json
import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from swarm.basics.errors import InvalidArgument

# CLONE_NEWNS | NEWCGROUP | NEWUTS | NEWIPC | NEWUSER | NEWPID | NEWNET, from linux/sched.h
_NAMESPACE_FLAGS = 0x7E020000
_ADMINISTRATOR = "CAP_SYS_ADMIN"
_SOCKET_FAMILIES = 64  # a power of two above AF_MAX of linux/socket.h
_GO_NAMES = {"x86_64": "amd64", "aarch64": "arm64", "i686": "x86"}  # of architectures, in Docker's profiles
_ACTIONS = frozenset(
    f"SCMP_ACT_{name}"
    for name in ("KILL", "KILL_PROCESS", "KILL_THREAD", "TRAP", "ERRNO", "TRACE", "ALLOW", "LOG", "NOTIFY")
)
_ALLOW = {"action": "SCMP_ACT_ALLOW"}
_REFUSE = {"action": "SCMP_ACT_ERRNO", "errnoRet": errno.EPERM}
_INT = 0xFFFFFFFF  # the kernel ignores the upper half of a register that holds an int


@functools.lru_cache(maxsize=1)
def _tables() -> dict[str, Any]:
    tables: dict[str, Any] = json.loads(Path(__file__).with_name("seccomp.json").read_text())
    return tables


def profile(capabilities: Iterable[str], machine: str | None = None) -> dict[str, Any]:
    """Returns `linux.seccomp` of an OCI specification for a container with these capabilities (`CAP_…`).

    `machine` is the architecture as uname reports it. The default is this host's.
    """
    return _profile(frozenset(capabilities), machine if machine is not None else os.uname().machine)


@functools.lru_cache(maxsize=64)
def _profile(capabilities: frozenset[str], machine: str) -> dict[str, Any]:
    tables = _tables()
    architecture = tables["architectures"].get(machine, {"names": [], "allow": []})
    allowed = set(tables["allow"]) | set(architecture["allow"])
    refused = set(tables["refused"])
    for capability, names in tables["capabilities"].items():
        (allowed if capability in capabilities else refused).update(names)
    rules: list[dict[str, Any]] = [{"names": sorted(allowed), "action": "SCMP_ACT_ALLOW"}]
    rules.append({"names": sorted(refused - allowed - {"clone", "clone3"}), **_REFUSE})
    for rule in tables["conditional"]:
        condition = {"index": rule["index"], "value": rule["value"], "op": rule["op"]}
        rules.append({"names": rule["names"], "action": "SCMP_ACT_ALLOW", "args": [condition]})
    for first, size in _blocks_without(tables["refused_socket_families"].values(), 0, _SOCKET_FAMILIES):
        rules.append(_masked("socket", 0, _INT & ~(size - 1), first, _ALLOW))
    rules += [_masked("socket", 0, _INT, family, _REFUSE) for family in tables["refused_socket_families"].values()]
    if _ADMINISTRATOR not in capabilities:
        index = 1 if machine == "s390x" else 0  # s390 swaps the first two arguments of clone
        rules.append(_masked("clone", index, _NAMESPACE_FLAGS, 0, _ALLOW))
        flags = [1 << bit for bit in range(32) if _NAMESPACE_FLAGS >> bit & 1]
        rules += [_masked("clone", index, flag, flag, _REFUSE) for flag in flags]
    result: dict[str, Any] = {"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": errno.ENOSYS, "syscalls": rules}
    if architecture["names"]:
        result["architectures"] = architecture["names"]
    return result


def _masked(name: str, index: int, mask: int, wanted: int, action: Mapping[str, Any]) -> dict[str, Any]:
    """A rule that applies if the argument's bits under `mask` equal `wanted`."""
    condition = {"index": index, "value": mask, "valueTwo": wanted, "op": "SCMP_CMP_MASKED_EQ"}
    return {"names": [name], **action, "args": [condition]}


def _blocks_without(refused: Collection[int], first: int, size: int) -> Iterator[tuple[int, int]]:
    """Splits the `size` numbers from `first` on into aligned blocks (first, size) that leave out the refused numbers.

    A filter can only combine rules with "or", so it cannot express "neither 38 nor 40". It needs a list of allowed
    blocks, and one masked comparison describes one block.
    """
    if not any(first <= number < first + size for number in refused):
        yield first, size
    elif size > 1:
        half = size // 2
        yield from _blocks_without(refused, first, half)
        yield from _blocks_without(refused, first + half, half)


def from_docker(text: str, capabilities: Collection[str], machine: str | None = None) -> dict[str, Any]:
    """Converts a profile in Docker's format. It contains rules that hold only for some capabilities or architectures.

    Raises InvalidArgument if the text is no such profile.
    """
    machine = machine if machine is not None else os.uname().machine
    own = {machine, _GO_NAMES.get(machine, machine)}
    try:
        document = json.loads(text)
        architectures = list(document.get("architectures") or ())
        native = f"SCMP_ARCH_{machine.upper()}"
        for entry in document.get("archMap") or ():
            if entry["architecture"] == native:
                architectures = [native, *(entry.get("subArchitectures") or ())]
        rules = []
        for rule in document.get("syscalls") or ():
            includes, excludes = rule.get("includes") or {}, rule.get("excludes") or {}
            if (
                set(includes.get("caps") or ()) <= set(capabilities)
                and (not includes.get("arches") or own & set(includes["arches"]))
                and not set(excludes.get("caps") or ()) & set(capabilities)
                and not own & set(excludes.get("arches") or ())
            ):
                kept = {key: rule[key] for key in ("action", "errnoRet", "args") if rule.get(key) is not None}
                rules.append({"names": rule.get("names") or [rule["name"]], **kept})
        for action in (document["defaultAction"], *(rule["action"] for rule in rules)):
            if action not in _ACTIONS:
                raise InvalidArgument(f"the seccomp profile has the unknown action {str(action)[:80]!r}")
        result = {key: document[key] for key in ("defaultErrnoRet", "flags") if document.get(key) is not None}
        return {
            "defaultAction": document["defaultAction"],
            **result,
            **({"architectures": architectures} if architectures else {}),
            "syscalls": rules,
        }
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidArgument(f"the seccomp profile cannot be understood: {error!r}") from error
