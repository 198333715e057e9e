"""A database on shared storage never runs twice. A directory that all hosts of the lab see stands for the file server."""

from collections.abc import Callable
from pathlib import Path

from swarm.specs.scheduling.leases import TAKEOVER_DELAY

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

WRITER = "while :; do echo $NODE >> /data/log; sleep 1; done"


def test_a_lease_stops_the_old_writer_and_without_one_the_successor_waits(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    def writes() -> list[str]:
        return (tmp_path / "log").read_text().split()

    with temporary_lab(3, 2) as lab:
        provide_web_image(lab)
        lab.swarmctl("volume", "create", "-o", "type=none", "-o", "o=bind", "-o", f"device={tmp_path}", "rows")
        flags = "--constraint", "node.role==worker", "--env", "NODE={{.Node.Hostname}}", "--mount", "src=rows,dst=/data"
        lab.swarmctl(
            "service",
            "create",
            "--name",
            "db",
            "--label",
            "swarm.database=true",
            *flags,
            "--entrypoint",
            "sh",
            "web",
            "-c",
            WRITER,
        )
        (first,) = lab.wait_running("db", 1)
        lab.cut(first.node)
        eventually(lambda: sum(each != first.node for each in writes()) > 3, timeout=90)
        assert writes() == sorted(writes(), key=lambda node: node != first.node), "both have written at once"
        lab.heal(first.node)
        lab.wait_ready()

        (second,) = lab.wait_running("db", 1)
        lab.swarmctl("node", "demote", "m3")
        eventually(lambda: (lab.host(second.node).run_directory / "leases").read_text() == "{}")
        lab.cut(second.node)
        before = len(writes())
        eventually(lambda: len(writes()) > before + TAKEOVER_DELAY + 5, timeout=90)
        assert set(writes()[before:]) == {second.node}
        assert f"swarmctl node rm {second.node}" in " ".join(lab.run("status").stdout.split())

        lab.kill(second.node)
        lab.swarmctl("node", "rm", second.node)
        eventually(lambda: writes()[-1] != second.node)
