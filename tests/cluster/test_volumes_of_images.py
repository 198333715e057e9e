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
    eventually(lambda: len(volumes()) == 2)
    said = status()
    assert "stops each task before the next one starts" in said and "-image.before-" in said
    lab.swarmctl("service", "stop", "store")
    eventually(lambda: not lab.running("store"))
    lab.swarmctl("volume", "prune", "--all", "--force")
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

    lab.shell(re.search(r"has files of its own.*? swarmctl (volume rm \S+)", status())[1])
    eventually(lambda: "-image.before-" not in status())

    inside("echo new >/data/rows")
    lab.swarmctl("service", "rm", "store")
    eventually(lambda: not volumes())
    lab.swarmctl("image", "rm", "stateful")
