"""Containers of `RUN` steps: what buildah wants is replaced by what tasks have; nothing of the host is mounted; secrets
stay out of command lines."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from swarm.errors import InvalidArgument

from agent.images.build import network
from agent.images.build.arguments import build_arguments, with_cache_keys, without_cache_keys
from agent.images.build.steps import confinement
from agent.images.step_runtime import confined, foreign_mounts
from agent.runtime.spec.document import DEFAULT_CAPABILITIES, MASKED_PATHS, HostFacts

FACTS = HostFacts(cgroup_version_2=True, may_raise_limits=True, capabilities=frozenset(DEFAULT_CAPABILITIES))
BUNDLE = "/state/temporary/buildah1"
# as the kernel writes it for the name space of mounts that buildah makes for a step
MOUNTS = """\
20 1 254:1 / / rw - ext4 /dev/vda rw
21 20 254:2 / /state rw - ext4 /dev/vdb rw
30 21 0:50 / /state/images/overlay/base/merged rw - overlay overlay rw
31 21 254:2 /uploads/1/context /state/temporary/buildah1/mnt/context rw - ext4 /dev/vdb rw
32 21 0:50 /srv/my\\040files /state/temporary/buildah1/mnt/stage rw - overlay overlay rw
33 21 254:2 /images/vfs-containers/1/volumes/a /state/temporary/buildah1/mnt/volume rw - ext4 /dev/vdb rw
34 21 254:1 / /state/temporary/buildah1/mnt/root rw - ext4 /dev/vda rw
35 21 254:1 /etc /state/temporary/buildah1/mnt/etc rw - ext4 /dev/vda rw
36 21 254:2 /images/overlay /state/temporary/buildah1/mnt/layers rw - ext4 /dev/vdb rw
37 21 254:2 /uploads/12 /state/temporary/buildah1/mnt/neighbour rw - ext4 /dev/vdb rw
"""


@pytest.mark.parametrize(
    ("source", "allowed"),
    [
        ("hosts", True), ("mnt/context", True), ("mnt/stage", True), ("mnt/volume", True),
        ("mnt/root", False), ("mnt/etc", False), ("mnt/layers", False), ("mnt/neighbour", False),
    ],
)  # fmt: skip
def test_only_what_belongs_to_the_build_is_mounted_into_a_step(source: str, allowed: bool) -> None:
    configuration = {"mounts": [{"destination": "/x", "type": "bind", "source": f"{BUNDLE}/{source}"}]}
    places = ["/state/uploads/1/context", "/state/images/vfs-containers", BUNDLE]
    found = foreign_mounts(configuration, MOUNTS, places, "/state/images")
    assert found == ([] if allowed else ["/x"])


def test_a_step_gets_what_a_task_gets_and_keeps_its_own_command() -> None:
    wanted: dict[str, Any] = {
        "process": {
            "args": ["make"],
            "env": ["A=b"],
            "cwd": "/src",
            "user": {"uid": 5},
            "capabilities": {"ambient": ["CAP_SYS_ADMIN"]},
        },
        "root": {"path": "/rootfs"},
        "mounts": [
            {"destination": "/sys/fs/cgroup", "type": "cgroup", "options": ["rw"]},
            {"destination": "/etc/hosts", "type": "bind", "source": "/hosts"},
        ],
        "linux": {"namespaces": [{"type": "mount"}], "seccomp": None},
    }
    made = confined(wanted, confinement(FACTS, Path("/run/build"), "/swarm/build-1"))
    process, linux = made["process"], made["linux"]
    assert (process["args"], process["env"], process["cwd"], process["user"]) == (["make"], ["A=b"], "/src", {"uid": 5})
    assert process["capabilities"] == dict.fromkeys(
        ("bounding", "effective", "permitted"), sorted(DEFAULT_CAPABILITIES)
    )
    assert {"type": "network", "path": "/run/build"} in linux["namespaces"]
    assert {one["type"] for one in linux["namespaces"]} == {"pid", "ipc", "uts", "mount", "network", "cgroup"}
    assert linux["maskedPaths"] == list(MASKED_PATHS) and linux["seccomp"]["defaultAction"] == "SCMP_ACT_ERRNO"
    assert linux["resources"]["devices"][0] == {"allow": False, "access": "rwm"}
    assert linux["cgroupsPath"] == "/swarm/build-1"
    assert "ro" in made["mounts"][0]["options"] and made["mounts"][1] == wanted["mounts"][1]


def test_builds_have_networks_of_their_own() -> None:
    numbers = (0, 1, network.MAX_NUMBER - 1)
    interfaces = [network.wiring(number).interfaces[0] for number in numbers]
    assert [one.cidr for one in interfaces] == ["169.254.64.2/30", "169.254.64.6/30", "169.254.127.254/30"]
    assert all(len(name) < 16 for one in interfaces for name in (one.port, one.bridge)), (
        "the kernel takes 15 characters"
    )


def test_the_values_of_build_arguments_are_not_in_the_command_line() -> None:
    words, environment = build_arguments({"TOKEN": "secret", "HTTPS_PROXY": "http://u:p@proxy", "GIT_TOKEN": "x"})
    assert words == ["--build-arg", "TOKEN", "--build-arg", "HTTPS_PROXY", "--build-arg", "GIT_TOKEN"]
    assert environment == {"TOKEN": "secret", "HTTPS_PROXY": "http://u:p@proxy", "GIT_TOKEN": "x"}


@pytest.mark.parametrize(
    "name", ["LD_PRELOAD", "PATH", "HOME", "GODEBUG", "CONTAINERS_CONF", "_CONTAINERS_ROOTLESS_UID", "GIT_SSH_COMMAND"]
)
def test_no_build_argument_steers_buildah(name: str) -> None:
    assert build_arguments({name: "/x"}) == (["--build-arg", f"{name}=/x"], {})


@pytest.mark.parametrize(("name", "value"), [("", "x"), ("A=B", "x"), ("A", "\0")])
def test_an_impossible_build_argument_is_refused(name: str, value: str) -> None:
    with pytest.raises(InvalidArgument, match="NAME=VALUE"):
        build_arguments({name: value})


def test_an_arg_is_another_one_for_buildahs_cache_if_its_value_changes() -> None:
    text = "ARG BASE=web\nFROM $BASE\narg A=1 \\\n  B\nRUN x \\\n  ARG y\nENV A=$A\n"
    first, same, other = (
        with_cache_keys(text, {"A": value, "C": value_of_c}) for value, value_of_c in ("12", "13", "22")
    )
    assert first == same, "nobody declares C"
    changed = [line for line, now in zip(first.splitlines(), other.splitlines(), strict=True) if line != now]
    assert [without_cache_keys(line) for line in changed] == ["arg A=1 \\"]
    assert without_cache_keys(first) == text
    assert with_cache_keys(text.replace("A=1", "A=2"), {}) != with_cache_keys(text, {}).replace("A=1", "A=2")
