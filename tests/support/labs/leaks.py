"""Searches the disks and processes of a lab for a secret."""

import subprocess
from pathlib import Path

from orchestrator.lab import hosts
from tests.support.lab import TestLab


def on_disks(lab: TestLab, content: str) -> list[str]:
    """The files on all hosts' disks that contain `content`."""
    states = [host.state_directory for host in lab.layout.hosts]
    done = subprocess.run(["grep", "-rlaF", "--", content, *states], capture_output=True, text=True, check=False)
    return done.stdout.splitlines()


def in_arguments(lab: TestLab, content: str) -> list[int]:
    """The processes on all hosts that have `content` in their arguments or environment."""
    pids = [pid for host in lab.layout.hosts for pid in hosts.processes(host).all]
    return [pid for pid in pids if any(content.encode() in _read(pid, name) for name in ("cmdline", "environ"))]


def _read(pid: int, name: str) -> bytes:
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes()
    except OSError:  # the process has exited
        return b""
