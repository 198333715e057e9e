"""A clone of a small stack gets its files, and reaches only what its user allows."""

from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.waiting import eventually

COMPOSE = """
services:
  web:
    image: web
    ports: ["8471:80"]
    volumes: ["notes:/notes"]
    deploy: {update_config: {monitor: 300ms}, rollback_config: {monitor: 300ms}}
volumes: {notes: {name: real-notes}}
"""


@pytest.mark.essential
def test_a_clone_has_the_files_of_its_original_and_cannot_reach_it(
    lab: TestLab, tmp_path: Path, thorough: bool
) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    deploy = ("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"))
    hosts = [host.address for host in lab.layout.hosts]

    def inside(stack: str, line: str) -> str:
        return lab.run("exec", f"{stack}_web", "/bin/busybox", "sh", "-c", line).stdout

    def reached(stack: str) -> set[str]:
        """The hosts through which it reaches the published port of the source."""
        tries = (f"/bin/busybox nc -w 2 {each} 8471 -e /bin/busybox true && echo {each} &" for each in hosts)
        return set(inside(stack, f"{' '.join(tries)} wait").split())

    try:
        lab.swarmctl(*deploy, "real")
        inside("real", "echo one > /notes/file")
        lab.swarmctl(*deploy, "--data-from", "real", "clone")
        assert inside("clone", "echo two >> /notes/file; /bin/busybox cat /notes/file") == "one\ntwo\n"
        assert inside("real", "/bin/busybox cat /notes/file") == "one\n"
        eventually(lambda: reached("real") == set(hosts))
        assert not reached("clone")
        lab.swarmctl("stack", "rm", "clone", timeout=150)
        assert "clone_" not in lab.swarmctl("volume", "ls")
        if thorough:
            for allowed in hosts[:2]:
                lab.swarmctl(*deploy, "--data-from", "real", "--allow-egress", f"{allowed}:8471", "clone")
                assert reached("clone") == {allowed}
                lab.swarmctl("stack", "rm", "clone", timeout=150)
    finally:
        lab.run("stack", "rm", "clone", "real", timeout=150)
        lab.run("volume", "rm", "real-notes")
