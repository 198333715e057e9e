"""What `lab up` says about a machine that lacks programs or kernel features."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.lab import requirements
from orchestrator.lab.requirements import check_kernel, check_programs


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory at the start of PATH. The cgroup controllers are not tried, because a container may lack them."""
    monkeypatch.setattr(requirements, "FEATURES", [one for one in requirements.FEATURES if "cgroup" not in one.trial])
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return tmp_path


def refuse(program: Path, pattern: str) -> None:
    """The program fails if its arguments match."""
    program.write_text(f'#!/bin/sh\ncase "$*" in {pattern}) exit 1; esac\nexec {shutil.which(program.name)} "$@"\n')
    program.chmod(0o755)


@pytest.mark.root
async def test_a_complete_kernel_is_tried_once_in_each_boot(programs: Path) -> None:
    record = programs / "record"
    assert await check_kernel(record) == []
    refuse(programs / "unshare", "*")
    assert await check_kernel(record) == []
    record.write_text("an earlier boot")
    with pytest.raises(FailedPrecondition, match="lacks CONFIG_BRIDGE"):
        await check_kernel(record)


@pytest.mark.root
@pytest.mark.parametrize(
    ("prefix", "lacking"),
    [
        ("setpriv --bounding-set=-net_admin", "CAP_NET_ADMIN, which root lacks here"),
        ("setpriv --bounding-set=-net_admin,-sys_admin", "CAP_SYS_ADMIN and CAP_NET_ADMIN, which root lacks here"),
        ("env", "new namespaces, which this machine forbids ()"),
    ],
)
def test_missing_rights_are_named_instead_of_the_kernel(programs: Path, prefix: str, lacking: str) -> None:
    refuse(programs / "unshare", "*")
    command = [*prefix.split(), Path(sys.executable).with_name("swarmctl"), "lab", "quickstart", "--name=t-no-rights"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    where = "on a Linux machine, in a virtual machine, or in a privileged container"
    assert done.stdout + done.stderr == f"Error: a lab needs {lacking}; run it as root {where}\n"


@pytest.mark.root
async def test_all_missing_features_are_named(programs: Path) -> None:
    refuse(programs / "ip", "*vxlan*")
    refuse(programs / "nft", "*numgen*")
    with pytest.raises(FailedPrecondition, match="lacks CONFIG_VXLAN, CONFIG_NFT_NUMGEN, which"):
        await check_kernel(programs / "record")
    assert not (programs / "record").exists()


@pytest.mark.root
async def test_an_optional_feature_gets_a_warning(programs: Path) -> None:
    refuse(programs / "nft", "*egress*|*inet*fib*")  # as in Linux 5.15, and in WSL's 6.6
    of_mesh, warning = await check_kernel(programs / "record")
    assert "CONFIG_NETFILTER_EGRESS" in of_mesh
    assert "CONFIG_NFT_FIB_INET" in warning and "--firewall" in warning
    assert not (programs / "record").exists()


def test_one_command_installs_all_missing_programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ip", "runc", "buildah"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FailedPrecondition, match="recommends nftables conmon busybox-static`"):
        check_programs({"busybox": "busybox-static"})
