"""Which devices of the host a container gets."""

from pathlib import Path

from swarm.v1.types_pb2 import Device

from agent.runtime.devices import find_devices


def test_links_to_the_daemons_own_streams_are_no_devices(tmp_path: Path) -> None:
    with Path("/dev/null").open() as null:
        (tmp_path / "stdin").symlink_to(f"/proc/self/fd/{null.fileno()}")
        (tmp_path / "by-id").symlink_to("/dev/zero")
        found = find_devices([Device(host=str(tmp_path), container="/dev", access="rwm")])
    assert [node.path for node in found] == ["/dev/by-id"]
