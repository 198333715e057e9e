"""A host whose containers have taken all its memory. `tests/machines/test_full_host.py` does this with a whole machine."""

import shutil
import subprocess
from pathlib import Path

from agent.runtime import cgroups
from agent.runtime.parent_memory import ParentMemory
from tests.support.lab import BUSYBOX, SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.waiting import eventually

DATABASE = "dd if=/dev/zero bs=150M count=1 | sleep 1d"  # dd keeps its buffer, because nothing reads it
GREEDY = "dd if=/dev/zero of=/dev/null bs=300M count=1"
SCORE = "cat", "/proc/1/oom_score_adj", "/proc/self/oom_score_adj"


def scores(lab: TestLab, service: str) -> set[int]:
    """Of the task's first process, and of a command of `exec`."""
    return set(map(int, lab.swarmctl("exec", service, *SCORE).split()))


def test_a_build_and_a_leak_lose_before_the_database(tmp_path: Path) -> None:
    shutil.copy(BUSYBOX, tmp_path / "busybox")
    (tmp_path / "Dockerfile").write_text(f'FROM scratch\nCOPY busybox /\nRUN ["/busybox", "sh", "-c", "{GREEDY}"]\n')
    (tmp_path / "compose.yaml").write_text(
        "services: {app: {build: ., command: [/busybox, sleep, 1d], stop_signal: SIGKILL}}"
    )
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.add("w1", "--memory=256M")
        isolate(lab, "m1", "w1")
        lab.import_busybox("box", "sh", "dd", "sleep", "cat")
        create = "service", "create", "--update-monitor=1s", "--stop-signal=SIGKILL"
        there = *create, "--constraint=node.hostname==w1"
        of_database = "--name=db", "--label=swarm.database=true", "--mount=source=data,target=/data"
        lab.swarmctl(*there, *of_database, "box", "sh", "-c", DATABASE)
        limits = {name: ParentMemory(cgroups.hierarchies(), lab.host(name).cgroup) for name in ("m1", "w1")}
        eventually(lambda: limits["w1"].used() > 150 << 20)
        assert limits["m1"].limit() and limits["w1"].limit() == 256 << 20

        _, said = lab.refused("image", "build", str(tmp_path), node="w1")
        assert "more memory than the node had free" in said
        lab.swarmctl(*there, "--name=leak", "--detach", "--restart-condition=none", "box", *GREEDY.split())
        eventually(lambda: "its host ran out of memory" in lab.swarmctl("service", "ps", "--no-trunc", "leak"))
        eventually(lambda: "killed dd in leak.1, dd in a build" in " ".join(lab.run("status").stdout.split()))
        assert limits["w1"].used() > 150 << 20 and len(lab.tasks("db")) == 1

        # w1 is the usual builder, and has fewer tasks. But only m1 has free memory.
        lab.swarmctl(*create, "--name=web", "--constraint=node.hostname==m1", "--replicas=2", "box", "sleep", "1d")
        deploy = [SWARMCTL, "stack", "deploy", "-c", tmp_path / "compose.yaml", "shop"]
        subprocess.run(deploy, env=lab.outside(tmp_path / "ann", "m1"), check=True, timeout=180)
        assert [task.node for task in lab.running("shop_app")] == ["m1"]
        (database,), (application,) = scores(lab, "db"), scores(lab, "web")
        assert database < application < 1000


def test_a_running_task_gets_the_rank_of_a_database_when_it_turns_out_to_be_one() -> None:
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.import_busybox("box", "httpd", "sleep", "cat")

        def create(name: str, *words: str) -> None:
            options = "--update-monitor=1s", "--stop-signal=SIGKILL", f"--mount=source={name},target=/data"
            lab.swarmctl("service", "create", f"--name={name}", *options, *words)

        create("declared", "--label=swarm.database=true", "box", "sleep", "1d")
        create("listening", "box", "httpd", "-f", "-p", "5432")
        create("labelled", "box", "sleep", "1d")
        create("chosen", "--oom-score-adj=700", "box", "sleep", "1d")
        of_database = scores(lab, "declared")
        assert min(scores(lab, "labelled")) > max(of_database)
        for name in ("chosen", "labelled"):
            lab.swarmctl("service", "update", "--label-add=swarm.database=true", name)

        eventually(lambda: scores(lab, "listening") == scores(lab, "labelled") == of_database)
        assert scores(lab, "chosen") == {700}
        assert [len(lab.tasks(name)) for name in ("listening", "labelled", "chosen")] == [1, 1, 1]
