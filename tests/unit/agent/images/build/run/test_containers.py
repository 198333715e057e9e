"""The containers and networks of `RUN` steps."""

from pathlib import Path

from agent.images.build.run import network
from agent.images.build.run.containers import step_specification
from agent.images.build.run.mount_points import removed_afterwards
from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.document import DEFAULT_CAPABILITIES, MASKED_PATHS, HostFacts
from agent.runtime.spec.users import Identity

FACTS = HostFacts(True, True, frozenset(DEFAULT_CAPABILITIES), apparmor_profile="swarm-default")


def test_a_step_has_the_restrictions_of_a_task() -> None:
    settings = ContainerSettings("id", Path("/root"), ("make",), ("A=b",), "/src", "", "box", None, Path("/"))
    made = step_specification(settings, Identity(5, 5, (), "/"), FACTS, "/swarm/build-1", offline=True).document
    process, linux = made["process"], made["linux"]
    assert [pair.partition("=")[0] for pair in process["env"]] == ["PATH", "HOME", "A"]
    assert process["capabilities"]["bounding"] == sorted(DEFAULT_CAPABILITIES)
    assert process["apparmorProfile"] == "swarm-default"
    assert {one["type"] for one in linux["namespaces"]} == {"pid", "ipc", "uts", "mount", "network", "cgroup"}
    assert linux["maskedPaths"] == list(MASKED_PATHS) and linux["seccomp"]["defaultAction"] == "SCMP_ACT_ERRNO"
    assert linux["resources"]["devices"][0] == {"allow": False, "access": "rwm"}
    assert linux["cgroupsPath"] == "/swarm/build-1"


def test_mount_points_are_removed_only_inside_the_root(tmp_path: Path) -> None:
    root, outside = tmp_path / "root", tmp_path / "outside"
    for directory in (root / "had", outside / "secrets"):
        directory.mkdir(parents=True)
    with removed_afterwards(root, ["/had", "/run/secrets", "/etc/hosts"]):
        (root / "run").rmdir()
        (root / "run").symlink_to(outside)
        (root / "etc/hosts").touch()
    assert sorted(path.name for path in root.iterdir()) == ["had", "run"] and (outside / "secrets").is_dir()


def test_builds_have_networks_of_their_own() -> None:
    numbers = (0, 1, network.MAX_NUMBER - 1)
    interfaces = [network.wiring(number).interfaces[0] for number in numbers]
    assert [one.cidr for one in interfaces] == ["169.254.64.2/30", "169.254.64.6/30", "169.254.127.254/30"]
    assert all(len(name) < 16 for one in interfaces for name in (one.port, one.bridge)), (
        "the kernel takes 15 characters"
    )
