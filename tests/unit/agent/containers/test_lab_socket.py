"""A lab's containers get their host's Docker socket. A socket that nobody serves plays that of the machine."""

import os
import stat
from pathlib import Path

import pytest

from agent.containers.lab_socket import LabSocket
from agent.runtime.interface import BindMount

OWN = Path("/run/lab/m1/docker.sock")


@pytest.mark.parametrize("source", ["/var/run/docker.sock", "/run/docker.sock", "//var/./run//x/../docker.sock"])
def test_each_spelling_of_the_path_means_the_hosts_socket(source: str) -> None:
    assert LabSocket(OWN).source_for(Path(source)) == OWN


def test_a_directory_with_the_machines_socket_shows_the_hosts_instead(tmp_path: Path) -> None:
    lab = LabSocket(OWN, of_machine=tmp_path / "run/docker.sock")
    whole, other = BindMount(tmp_path, "/host", propagation="rshared"), BindMount(tmp_path / "data", "/data")
    assert list(lab.mounts_for(whole)) == [whole], "a mount point would be a new file of the machine"
    lab.of_machine.parent.mkdir()
    os.mknod(lab.of_machine, stat.S_IFSOCK)
    covered = [BindMount(tmp_path, "/host", propagation="rslave"), BindMount(OWN, "/host/run/docker.sock")]
    assert list(lab.mounts_for(whole)) == covered
    assert list(lab.mounts_for(BindMount(lab.of_machine, "/s"))) == [BindMount(OWN, "/s")]
    assert list(lab.mounts_for(other)) == [other]
