"""A service mounts nothing at the `VOLUME` of its image, and keeps what it writes there."""

import os
import re
import signal
from pathlib import Path

from tests.support.lab import TestLab
from tests.support.waiting import eventually

SERVER = "trap 'echo dump >>/data/dump; exit 0' TERM; sleep 9999 & wait"  # like redis, it writes when it stops


def test_the_volume_of_an_image_follows_its_slot(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM web\nRUN mkdir /site && echo v1 >/site/index\nVOLUME /data /site\nSTOPSIGNAL TERM\n"
    )
    lab.swarmctl("image", "build", "-q", "-t", "stateful", str(tmp_path))
    on_workers = ("--constraint", "node.role==worker", "--update-monitor", "1s")
    lab.swarmctl(
        "service", "create", "-q", "--name", "store", *on_workers, "--entrypoint", "sh", "stateful", "-c", SERVER
    )

    def inside(command: str) -> list[str]:
        return lab.swarmctl("exec", "store", "sh", "-c", command).split()

    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    def volumes() -> list[str]:
        return [name for name in lab.swarmctl("volume", "ls", "-q").split() if name.startswith("store.")]

    for number in (1, 2):
        inside(f"echo {number} >/site/upload")
        lab.swarmctl(
            "service",
            "update",
            "-q",
            "--update-order",
            "start-first" if number == 2 else "stop-first",
            "--force",
            "store",
        )
        assert inside("cat /data/dump; ls /site") == ["dump"] * number + ["index"]
    eventually(lambda: len(volumes()) == 2)  # the second upload is as large as the first, and newer
    said = status()
    assert "stops the old task before a new one starts" in said and "-image.before-" in said
    lab.swarmctl("service", "stop", "store")
    eventually(lambda: not lab.running("store"))
    lab.swarmctl("volume", "prune", "--all", "--force")
    eventually(lambda: "-image.before-" not in status())
    lab.swarmctl("service", "start", "store")
    assert len(inside("cat /data/dump")) == 3

    crashed = lab.running("store")[0]
    lab.kill_daemon(first := crashed.node)
    lab.start_daemon(first)
    lab.wait_ready(first)
    os.kill(lab.task_pid(crashed.id)[1], signal.SIGKILL)
    eventually(lambda: {task.id for task in lab.running("store")} - {crashed.id})
    assert len(inside("cat /data/dump")) == 3

    lab.swarmctl("node", "drain", first, timeout=120)
    (second,) = (task.node for task in lab.wait_running("store", 1))
    assert second != first and len(inside("cat /data/dump")) == 4
    lab.swarmctl("node", "update", "--availability", "active", first)

    lab.kill(second)
    eventually(lambda: [task.node for task in lab.running("store")] == [first], timeout=100, period=2)
    assert not inside("ls /data")
    lab.start(second)
    lab.wait_ready(second)
    save, remove = re.search(
        r"save them: swarmctl (.*?) > files.tar; .*? them: swarmctl (volume rm \S+)", status()
    ).groups()
    assert lab.shell(f"{save} | tar -xO ./dump").split() == ["dump"] * 4
    lab.shell(remove)
    eventually(lambda: "The swarm is healthy" in status())

    inside("echo new >/data/rows")
    lab.swarmctl("service", "rm", "store")
    eventually(lambda: "store" not in lab.swarmctl("service", "ls"))
    assert volumes() and "store" not in status()

    def are_pruned() -> bool:
        lab.swarmctl("volume", "prune", "--force")
        return not volumes()

    eventually(are_pruned)
    lab.swarmctl("image", "rm", "stateful")


def test_a_new_image_serves_its_own_code_until_a_visitor_has_written_beside_it(lab: TestLab, tmp_path: Path) -> None:
    for version in (1, 2):
        command = f"[ -e /html/index ] || echo {version} >/html/index; exec httpd -f -vv -h /html 2>>/html/access.log"
        (tmp_path / "Dockerfile").write_text(f"FROM web\nVOLUME /html\nSTOPSIGNAL KILL\nCMD {command}\n")
        lab.swarmctl("image", "build", "-q", "-t", f"cms:{version}", str(tmp_path))
    lab.swarmctl("service", "create", "-q", "--name", "cms", "--update-monitor", "1s", "cms:1")

    def served() -> str:
        return lab.swarmctl("exec", "cms", "wget", "-qO-", "http://127.0.0.1/index").strip()

    assert served() == "1"
    assert "old files" not in lab.run("service", "update", "-q", "--image", "cms:2", "cms").stderr
    assert served() == "2"
    lab.swarmctl("exec", "cms", "sh", "-c", "echo photo >/html/upload")
    eventually(lambda: "old files" in lab.run("service", "update", "--dry-run", "--image", "cms:1", "cms").stderr)
    lab.swarmctl("service", "update", "-q", "--image", "cms:1", "cms")
    assert served() == "2" and lab.swarmctl("exec", "cms", "cat", "/html/upload").strip() == "photo"
    lab.swarmctl("service", "rm", "--volumes", "cms")
    assert "cms." not in lab.swarmctl("volume", "ls", "-q")
    lab.swarmctl("image", "rm", "cms:1", "cms:2")


def test_the_rollback_of_a_stack_takes_back_the_volume_of_a_pruned_service(lab: TestLab, tmp_path: Path) -> None:
    settings = "image: web, stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}"
    (web := tmp_path / "web.yaml").write_text(f"services: {{web: {{{settings}}}}}")
    (db := tmp_path / "db.yaml").write_text(f"services: {{db: {{{settings}, volumes: [/data]}}}}")
    lab.swarmctl("stack", "deploy", "-c", str(web), "-c", str(db), "shop")
    lab.swarmctl("exec", "shop_db", "sh", "-c", "echo order >/data/rows")
    lab.swarmctl("stack", "deploy", "--prune", "--yes", "-c", str(web), "shop")
    lab.swarmctl("stack", "rollback", "shop")
    assert lab.swarmctl("exec", "shop_db", "cat", "/data/rows").strip() == "order"
    assert "The swarm is healthy" in lab.run("status").stdout
    lab.swarmctl("stack", "rm", "shop")
