"""Whether a host needs a reboot. The script runs on this machine, with a directory in place of /boot."""

import os
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from orchestrator.servers.maintenance import boots
from tests.support.libraries import preloadable
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("installed", "running", "replaces"),
    [
        ("6.1.0-28-amd64", "6.1.0-9-amd64", True),
        ("6.1.0-28-amd64", "6.1.0-28-amd64", True),
        ("6.1.0-27-amd64", "6.1.0-28-amd64", False),
        ("6.1.0-29-cloud-amd64", "6.1.0-28-amd64", False),
        ("6.12.57+deb13-amd64", "6.1.0-28-amd64", True),
        ("6.8.0-101-generic", "6.8.0-45-generic", True),
        ("6.12.25+rpt-rpi-v8", "6.6.31+rpt-rpi-v8", True),
        ("6.12.25+rpt-rpi-2712", "6.6.31+rpt-rpi-v8", False),
    ],
)
def test_only_a_kernel_of_the_same_flavour_counts(installed: str, running: str, replaces: bool) -> None:
    assert boots.replaces(installed, running) == replaces


def is_required(root: Path) -> bool:
    def run(script: str) -> Mock:
        for path in ("/boot", "/run/reboot-required", "/proc/[0-9]*"):
            script = script.replace(f" {path}", f" {root}{path}")
        return Mock(out=subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=True).stdout)

    return boots.read_boot(Mock(run=run)).is_required


def test_a_new_kernel_needs_no_marker(tmp_path: Path) -> None:
    assert not is_required(tmp_path)
    (tmp_path / "boot").mkdir()
    (tmp_path / "boot" / f"vmlinuz-{os.uname().release}").touch()
    assert is_required(tmp_path)


def test_neither_does_an_old_library_in_our_unit(tmp_path: Path) -> None:
    library, seen = preloadable(tmp_path), tmp_path / "proc/7"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={**os.environ, "LD_PRELOAD": str(library)}) as process:
        seen.mkdir(parents=True)
        (seen / "maps").symlink_to(f"/proc/{process.pid}/maps")
        (seen / "cgroup").write_text("0::/system.slice/swarmd.service\n")
        eventually(lambda: str(library) in (seen / "maps").read_text() and "libc.so" in (seen / "maps").read_text())
        assert not is_required(tmp_path)
        preloadable(tmp_path)
        assert is_required(tmp_path)
        (seen / "cgroup").write_text("0::/system.slice/cron.service\n")
        assert not is_required(tmp_path)
