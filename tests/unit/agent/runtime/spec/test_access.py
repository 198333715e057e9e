"""The options that only standalone containers have, in the OCI specification."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import ALL_CAPABILITIES
from swarm.host import seccomp
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime.interface import BindMount, TmpfsMount
from agent.runtime.spec.access import NamespacePeer, peers_of, updated_limits, with_access
from agent.runtime.spec.document import DEFAULT_CAPABILITIES, HostFacts, specification
from tests.support.agents.runtime_specs import HOST, ROOT, SETTINGS


def document(access: HostAccess, host: HostFacts = HOST, **changes: Any) -> dict[str, Any]:
    neighbours = {"a": NamespacePeer(7, Path("/run/a/shm")), "b": NamespacePeer(8, None)}
    built = specification(replace(SETTINGS, **changes), ROOT, host, "/swarm/abc")
    return with_access(built, access, host, neighbours, Path("/run/abc/shm")).document


def at(found: dict[str, Any], target: str) -> dict[str, Any]:
    (mount,) = [mount for mount in found["mounts"] if mount["destination"] == target]
    return dict(mount)


def test_without_wishes_nothing_changes() -> None:
    assert document(HostAccess()) == specification(SETTINGS, ROOT, HOST, "/swarm/abc").document


@pytest.mark.parametrize(("quota", "expected"), [(0, 25_000), (10_000, 10_000)])
def test_a_limit_in_cpus_fits_the_period_unless_there_is_a_quota(quota: int, expected: int) -> None:
    found = document(HostAccess(cpu_period=50_000, cpu_quota=quota), nano_cpus=500_000_000)["linux"]["resources"]
    assert (found["cpu"]["period"], found["cpu"]["quota"]) == (50_000, expected)


def test_a_privileged_container_has_no_fences() -> None:
    found = document(HostAccess(privileged=True), replace(HOST, apparmor_profile="swarm-default"))
    assert set(found["process"]["capabilities"]["bounding"]) == set(ALL_CAPABILITIES)
    assert "apparmorProfile" not in found["process"] and "seccomp" not in found["linux"]
    assert found["linux"]["maskedPaths"] == found["linux"]["readonlyPaths"] == []
    assert found["linux"]["resources"]["devices"] == [{"allow": True, "access": "rwm"}]
    assert "ro" not in at(found, "/sys")["options"] + at(found, "/sys/fs/cgroup")["options"]


def test_namespaces_of_the_host_and_of_others() -> None:
    access = HostAccess(pid_mode="container:a", ipc_mode="host", uts_mode="host", cgroup_mode="private")
    assert peers_of(access) == {"a"}
    found = document(access)
    spaces = found["linux"]["namespaces"]
    assert {"type": "pid", "path": "/proc/7/ns/pid"} in spaces and {"type": "cgroup"} in spaces
    assert not {"ipc", "uts"} & {space["type"] for space in spaces}
    assert "hostname" not in found, "it would be the host's"
    assert (at(found, "/dev/shm")["source"], at(found, "/dev/mqueue")["source"]) == ("/dev/shm", "mqueue")


@pytest.mark.parametrize(
    ("access", "source", "option"),
    [
        (HostAccess(shm_bytes=4096), "shm", "size=4096"),
        (HostAccess(ipc_mode="shareable"), "/run/abc/shm", "rbind"),
        (HostAccess(ipc_mode="container:a"), "/run/a/shm", "rbind"),
    ],
)
def test_shared_memory(access: HostAccess, source: str, option: str) -> None:
    mount = at(document(access), "/dev/shm")
    assert mount["source"] == source and option in mount["options"]
    own = at(document(access, mounts=(TmpfsMount("/dev/shm", 5),)), "/dev/shm")
    assert "size=5" in own["options"], "a user's mount stays"


def test_shared_memory_may_be_missing() -> None:
    assert "/dev/shm" not in {mount["destination"] for mount in document(HostAccess(ipc_mode="none"))["mounts"]}
    with pytest.raises(FailedPrecondition, match="shareable"):
        document(HostAccess(ipc_mode="container:b"))


def test_limits_and_how_they_are_changed() -> None:
    access = HostAccess(cpus="0-1", cpu_shares=2, cpu_quota=5000, memory_reservation=9 << 20, no_oom_kill=True)
    found = document(access, memory_bytes=10 << 20)["linux"]["resources"]
    assert found["cpu"] == {"cpus": "0-1", "shares": 2, "quota": 5000}
    assert found["memory"] == {"limit": 10 << 20, "reservation": 9 << 20, "disableOOMKiller": True}
    warnings: list[str] = []
    changed = updated_limits(replace(SETTINGS, access=access), replace(HOST, cgroup_version_2=True), warnings)
    assert changed["memory"] == {"limit": -1, "reservation": 9 << 20} and changed["pids"] == {"limit": 1 << 22}
    assert changed["cpu"]["quota"] == 5000 and len(warnings) == 1


def test_security_options() -> None:
    host = replace(HOST, apparmor_profile="swarm-default")
    options = ["seccomp:unconfined", "apparmor=mine", "no-new-privileges", "systempaths=unconfined", "label=disable"]
    found = document(HostAccess(security_options=options, domain="example.org"), host)
    assert found["process"]["apparmorProfile"] == "mine" and found["process"]["noNewPrivileges"] is True
    assert "seccomp" not in found["linux"] and found["linux"]["maskedPaths"] == []
    assert found["linux"]["sysctl"] == {"kernel.domainname": "example.org"}
    with pytest.raises(FailedPrecondition, match="AppArmor"):
        document(HostAccess(security_options=["apparmor=mine"]))
    with pytest.raises(InvalidArgument, match="fly"):
        document(HostAccess(security_options=["fly"]))


def test_device_rules() -> None:
    rules = document(HostAccess(device_rules=["c 42:* rmw"]))["linux"]["resources"]["devices"]
    assert rules[-1] == {"allow": True, "type": "c", "major": 42, "access": "rmw"}


def test_bind_mounts_that_pass_on_mounts() -> None:
    mount = BindMount(Path("/a"), "/a", read_only=True, recursive=False, propagation="rslave")
    found = document(HostAccess(), mounts=(mount,))
    assert at(found, "/a")["options"] == ["bind", "rslave", "ro", "rro"]
    assert found["linux"]["rootfsPropagation"] == "rslave"


def test_a_seccomp_profile_in_dockers_format() -> None:
    profile = {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": 1,
        "archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]}],
        "syscalls": [
            {"names": ["read"], "action": "SCMP_ACT_ALLOW", "args": None, "includes": {}},
            {"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"names": ["clone"], "action": "SCMP_ACT_ALLOW", "excludes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"name": "modify_ldt", "action": "SCMP_ACT_ALLOW", "includes": {"arches": ["amd64"]}},
            {"names": ["sync_file_range2"], "action": "SCMP_ACT_ALLOW", "includes": {"arches": ["arm64"]}},
        ],
    }
    found = seccomp.from_docker(json.dumps(profile), DEFAULT_CAPABILITIES, "x86_64")
    assert [rule["names"] for rule in found["syscalls"]] == [["read"], ["clone"], ["modify_ldt"]]
    assert found["architectures"] == ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]
    assert found["syscalls"][0] == {"names": ["read"], "action": "SCMP_ACT_ALLOW"}
    for text in ("x", "[]", '{"defaultAction": "A", "syscalls": [1]}'):
        with pytest.raises(InvalidArgument, match="seccomp profile"):
            seccomp.from_docker(text, ())
