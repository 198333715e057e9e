"""The OCI specification: Docker's defaults, what the settings change, and what is refused."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import ALL_CAPABILITIES

from agent.runtime.interface import BindMount, ExecSettings, TmpfsMount
from agent.runtime.order import Rank
from agent.runtime.spec.document import DEFAULT_CAPABILITIES, exec_process, specification
from tests.support.agents.runtime_specs import HOST, ROOT, SETTINGS, document


def capabilities(**changes: Any) -> set[str]:
    return set(document(**changes)["process"]["capabilities"]["bounding"])


def test_the_defaults_are_dockers() -> None:
    found = document()
    process, linux = found["process"], found["linux"]
    assert process["args"] == ["web", "--port", "80"] and process["cwd"] == "/"
    assert process["env"][-2:] == ["A=b", "HOME=/mine"] and not any(pair == "HOME=/root" for pair in process["env"])
    assert len(DEFAULT_CAPABILITIES) == 14 and capabilities() == set(DEFAULT_CAPABILITIES)
    assert "inheritable" not in process["capabilities"] and "ambient" not in process["capabilities"]
    assert {"type": "network", "path": "/run/netns/abc"} in linux["namespaces"]
    assert {space["type"] for space in linux["namespaces"]} == {"pid", "ipc", "uts", "mount", "network"}
    assert "/proc/kcore" in linux["maskedPaths"] and "/proc/sys" in linux["readonlyPaths"]
    assert linux["resources"]["devices"][0] == {"allow": False, "access": "rwm"}
    assert linux["resources"].keys() == {"devices"} and linux["cgroupsPath"] == "/swarm/abc"


def test_containers_run_under_the_hosts_apparmor_profile() -> None:
    assert document(replace(HOST, apparmor_profile="swarm-default"))["process"]["apparmorProfile"] == "swarm-default"
    assert "apparmorProfile" not in document()["process"], "a runtime refuses any name on a host without AppArmor"


def test_settings_that_the_specification_knows_are_there_as_they_are() -> None:
    found = document(read_only=True, oom_score_adj=-500, no_new_privileges=True)
    assert found["root"]["readonly"] is True
    assert (found["process"]["oomScoreAdj"], found["process"]["noNewPrivileges"]) == (-500, True)


def test_labels_of_users_are_no_orders_to_the_runtime() -> None:
    found = document(labels={"run.oci.hooks.stderr": "/etc/passwd", "org.systemd.property.X": "1", "swarm.task": "t"})
    assert found["annotations"] == {"swarm.task": "t"}


def test_version_2_has_a_cgroup_namespace() -> None:
    assert {"type": "cgroup"} in document(replace(HOST, cgroup_version_2=True))["linux"]["namespaces"]


def test_swap_is_limited_with_memory_where_the_kernel_counts_it() -> None:
    counting = replace(HOST, counts_swap=True)
    assert document(counting, memory_bytes=64 << 20)["linux"]["resources"]["memory"] == {
        "limit": 64 << 20,
        "swap": 128 << 20,
    }
    assert "memory" not in document(counting)["linux"]["resources"]


def test_a_limit_without_its_controller_is_refused() -> None:
    host = replace(HOST, missing_controllers=("cpu", "memory"))
    with pytest.raises(FailedPrecondition, match=r"cannot enforce a memory limit.*cgroup_enable=memory"):
        document(host, memory_bytes=64 << 20)
    assert set(document(host, pids=9)["linux"]["resources"]) == {"devices", "pids"}


def test_the_limit_of_a_team_without_its_controller_names_the_command_that_removes_it() -> None:
    host = replace(HOST, missing_controllers=("pids", "memory"))
    with pytest.raises(FailedPrecondition, match="team update --limit-pids 0 TEAM"):
        document(host, pids=4096, team_limits=("pids",))
    with pytest.raises(FailedPrecondition, match="team update --limit-build-memory 0 TEAM"):
        document(host, memory_bytes=4 << 30, team_limits=("pids", "memory"))
    with pytest.raises(FailedPrecondition, match="remove the limit"):
        document(host, memory_bytes=64 << 20, team_limits=("pids",))


def test_a_default_limit_without_its_controller_only_warns() -> None:
    host = replace(HOST, missing_controllers=("pids", "memory"))
    settings = replace(SETTINGS, pids=4096, memory_bytes=4 << 30, default_limits=("pids", "memory"))
    made = specification(settings, ROOT, host, "/swarm/abc")
    assert set(made.document["linux"]["resources"]) == {"devices"}
    assert [each.partition(" does not apply")[0] for each in made.warnings] == [
        "the default pids limit",
        "the default memory limit",
    ]
    with pytest.raises(FailedPrecondition, match="cannot enforce a memory limit"):
        document(host, pids=4096, memory_bytes=4 << 30, default_limits=("pids",))
    assert document(pids=4096, default_limits=("pids",))["linux"]["resources"]["pids"] == {"limit": 4096}


def test_limits() -> None:
    resources = document(nano_cpus=1_500_000_000, cpu_shares_nano=500_000_000, memory_bytes=64 << 20, pids=9)["linux"][
        "resources"
    ]
    assert resources["cpu"] == {"period": 100_000, "quota": 150_000, "shares": 512}
    assert resources["memory"] == {"limit": 64 << 20} and resources["pids"] == {"limit": 9}
    assert document(nano_cpus=1)["linux"]["resources"]["cpu"]["quota"] == 1000


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"capabilities_add": ("NET_ADMIN", "cap_sys_time")}, {*DEFAULT_CAPABILITIES, "CAP_NET_ADMIN", "CAP_SYS_TIME"}),
        ({"capabilities_drop": ("chown",)}, set(DEFAULT_CAPABILITIES) - {"CAP_CHOWN"}),
        ({"capabilities_drop": ("ALL",)}, set()),
        ({"capabilities_drop": ("ALL",), "capabilities_add": ("KILL",)}, {"CAP_KILL"}),
        ({"capabilities_add": ("ALL",), "capabilities_drop": ("KILL",)}, set(ALL_CAPABILITIES) - {"CAP_KILL"}),
    ],
)
def test_capabilities(changes: dict[str, Any], expected: set[str]) -> None:
    assert capabilities(**changes) == expected


def test_what_the_host_cannot_give_is_left_out_with_a_warning() -> None:
    host = replace(
        HOST,
        may_raise_limits=False,
        capabilities=frozenset(DEFAULT_CAPABILITIES),
        hard_limits={"nofile": 1000},
        oom_score=300,
    )
    settings = replace(SETTINGS, capabilities_add=("SYS_ADMIN",), ulimits=(("nofile", 900, 5000), ("core", -1, -1)))
    found = specification(settings, ROOT, host, "/x")
    assert found.document["process"]["rlimits"] == [
        {"type": "RLIMIT_NOFILE", "soft": 900, "hard": 1000},
        {"type": "RLIMIT_CORE", "soft": 2**64 - 1, "hard": 2**64 - 1},
    ]
    assert found.document["process"]["oomScoreAdj"] == 300
    assert len(found.warnings) == 2 and "CAP_SYS_ADMIN" in found.warnings[0] and "nofile" in found.warnings[1]


def test_mounts_of_users_replace_ours_and_come_last() -> None:
    mounts = document(
        mounts=(BindMount(Path("/host"), "/data/", True), TmpfsMount("/dev/shm", 1 << 20)), read_only=True
    )["mounts"]
    assert [mount["destination"] for mount in mounts][-2:] == ["/data", "/dev/shm"]
    assert "ro" in mounts[-2]["options"] and "size=1048576" in mounts[-1]["options"]
    assert sum(mount["destination"] == "/dev/shm" for mount in mounts) == 1


def test_an_init_is_the_first_process() -> None:
    found = document(replace(HOST, init_program=Path("/usr/bin/tini-static")), init=True)
    assert found["process"]["args"] == ["/sbin/docker-init", "--", "web", "--port", "80"]
    assert found["mounts"][-1]["source"] == "/usr/bin/tini-static"


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({"arguments": ()}, "names a command"),
        ({"init": True}, "install the package tini"),
        ({"capabilities_add": ("FLY",)}, "FLY"),
        ({"ulimits": (("files", 1, 1),)}, "not a resource limit"),
        ({"ulimits": (("nofile", 2, 1),)}, "above the hard limit"),
        ({"memory_bytes": 1000}, "6 MiB"),
        ({"sysctls": {"kernel.panic": "1"}}, "would change the host"),
        ({"mounts": (TmpfsMount("/"),)}, "not a path below /"),
        ({"mounts": (TmpfsMount("/a/../b"),)}, "not a path below /"),
        ({"mounts": (TmpfsMount("data"),)}, "not a path below /"),
    ],
)
def test_what_makes_no_sense_is_refused(changes: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        document(**changes)


def test_a_variable_without_a_value_is_unset_for_an_exec_process() -> None:
    first = {"env": ["A=1", "B=2"], "user": {}, "cwd": "/"}
    assert exec_process(first, ExecSettings(("env",), ("A", "OPTIONAL", "C=")), None)["env"] == ["B=2", "C="]


def test_a_container_that_yields_has_a_low_weight_if_the_host_has_weights() -> None:
    assert document(HOST, rank=Rank.CLONE)["linux"]["resources"]["cpu"] == {"shares": 20}
    assert "cpu" not in document(replace(HOST, missing_controllers=("cpu",)), rank=Rank.CLONE)["linux"]["resources"]
