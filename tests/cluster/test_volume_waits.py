"""Tasks wait for their data through a constraint and the removal of their node, until a user restores it or gives it up."""

from collections.abc import Callable
from pathlib import Path

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

COMPOSE = """
services:
  db: {{image: web, init: true, volumes: ["rows:/data"], deploy: &workers {{placement: {{constraints: [node.role==worker]}}}}}}
  files: {{image: web, init: true, volumes: ["{directory}/{{{{.Node.Hostname}}}}/files:/data"], deploy: *workers}}
volumes: {{rows: }}
"""


def test_only_a_restore_or_a_promotion_ends_the_wait(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    file, archive = tmp_path / "project" / "compose.yaml", tmp_path / "rows.tar"
    file.parent.mkdir()
    file.write_text(COMPOSE.format(directory=tmp_path))

    with temporary_lab(1, 2) as lab:

        def stored(service: str) -> list[str]:
            return lab.swarmctl("exec", service, "ls", "/data").split()

        def status() -> str:
            return " ".join(lab.run("status").stdout.split())

        provide_web_image(lab)
        lab.swarmctl("node", "update", "--availability", "pause", "w2")
        lab.swarmctl("stack", "deploy", "-c", str(file), "shop", timeout=120)
        lab.swarmctl("node", "update", "--availability", "active", "w2")
        for service in ("shop_db", "shop_files"):
            lab.swarmctl("exec", service, "sh", "-c", "echo 1 >/data/order; sync")
        lab.shell(f"volume backup shop_rows > {archive}")

        lab.swarmctl("service", "update", "--detach", "--constraint-add", "node.hostname==w2", "shop_files")
        eventually(lambda: "/files is on w1, which does not meet the constraint" in status())
        lab.swarmctl("service", "update", "--constraint-rm", "node.hostname==w2", "shop_files")
        assert stored("shop_files") == ["order"]

        lab.kill("w1")
        eventually(lambda: status().count("waits for its data") == 2)
        lab.swarmctl("node", "rm", "--force", "w1")
        eventually(lambda: "which was removed from the swarm" in status() and "which is gone" in status())
        again = lab.run("stack", "deploy", "-c", str(file), "shop", timeout=30)
        assert again.returncode == 7 and "volume promote --empty" in again.stderr

        lab.shell(f"volume restore --restart --node w2 shop_rows < {archive}")
        lab.swarmctl("volume", "promote", "--empty", f"shop_files:{tmp_path}/{{{{.Node.Hostname}}}}/files")
        for service in ("shop_db", "shop_files"):
            eventually(lambda service=service: [task.node for task in lab.running(service)] == ["w2"])
        assert (stored("shop_db"), stored("shop_files")) == (["order"], [])


def test_a_volume_without_a_declaration_continues_from_an_archive(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    """One service has its volume on one node, and the other has a volume of one name on two."""
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        lab.swarmctl("node", "update", "--availability", "pause", "m1")
        spread = "--replicas", "2", "--replicas-max-per-node", "1"
        lab.swarmctl("service", "create", "--name", "db", "--init", "--mount", "src=rows,dst=/data", "web")
        lab.swarmctl("service", "create", "--name", "pair", "--init", *spread, "--mount", "src=half,dst=/data", "web")
        lab.swarmctl("node", "update", "--availability", "active", "m1")
        lost = lab.running("db")[0].node
        (kept,) = [task for task in lab.running("pair") if task.node != lost]
        for task in (*lab.running("db"), *lab.running("pair")):
            lab.inside(task.id, "touch", f"/data/of-{task.node}")
        for name in ("rows", "half"):
            lab.shell(f"volume backup --node {lost} {name} > {tmp_path}/{name}.tar")
        lab.kill(lost)
        eventually(lambda: lab.run("status").stdout.count("waits for its data") == 2)

        for name in ("rows", "half"):
            lab.shell(f"volume restore --restart --node m1 {name} < {tmp_path}/{name}.tar")

        def files(service: str) -> dict[str, str]:
            tasks = (task for task in lab.running(service) if task.node != lost)
            return {task.node: lab.inside(task.id, "ls", "/data").strip() for task in tasks}

        eventually(lambda: files("db") == {"m1": f"of-{lost}"})
        eventually(lambda: files("pair") == {"m1": f"of-{lost}", kept.node: f"of-{kept.node}"})


def test_a_replica_that_was_given_up_starts_when_a_node_has_room(provide_web_image: Callable[[TestLab], None]) -> None:
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        lab.swarmctl("node", "update", "--availability", "pause", "m1")
        spread = "--replicas", "2", "--replicas-max-per-node", "1", "--mount", "src=rows-{{.Task.Slot}},dst=/data"
        lab.swarmctl("service", "create", "--name", "db", "--init", *spread, "web")
        for task in lab.running("db"):
            lab.inside(task.id, "touch", "/data/order")
        lab.kill("w1")
        advised = eventually(lambda: lab.run("status").stdout.partition("promote --empty ")[2])
        lab.swarmctl("volume", "promote", "--empty", advised.split()[0])
        eventually(lambda: lab.state("w1") == "down")
        lab.swarmctl("node", "rm", "w1")

        lab.swarmctl("node", "update", "--availability", "active", "m1")
        eventually(lambda: {task.node for task in lab.running("db")} == {"m1", "w2"})
