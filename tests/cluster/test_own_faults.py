"""Bugs of our own and a lost quorum, with real daemons. A `sitecustomize` puts the bugs into the managers."""

import json
import os
import re
import signal
from pathlib import Path

import pytest

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

SERVE = ("base", "/bin/busybox", "sh", "-c", "echo served > /index.html; exec /bin/busybox httpd -f -p 80 -h /")
BUGS = """
import pathlib, re, sys, threading, time

HERE = pathlib.Path(__file__).parent

def inject():
    while not hasattr(sys.modules.get("orchestrator.manager.process"), "Manager"):
        time.sleep(0.05)
    from orchestrator.core.controllers import core
    from orchestrator.features.findings.workloads import services
    from orchestrator.manager import comparison
    from orchestrator.core.store import Store

    reconcile, check, snapshot = core.reconcile_service, services.release_marked_as_crashing, Store.snapshot
    mark = HERE / ("alter-" + re.search(r"/(m[123])\\b", " ".join(sys.argv))[1])

    def fail(service):
        if service.spec.name == "bad" and (HERE / "raise").exists():
            raise KeyError("injected")

    def raising(state, service_id, *arguments, **options):
        return fail(state.services[service_id]) or reconcile(state, service_id, *arguments, **options)

    def altered(store):
        if mark.exists():
            snapshot(store).networks.ingress().spec.labels["altered"] = "true"
            mark.unlink(missing_ok=True)
        return snapshot(store)

    core.reconcile_service, Store.snapshot = raising, altered
    services.release_marked_as_crashing = lambda state, service: fail(service) or check(state, service)
    comparison.FIRST_DELAY = comparison.PERIOD = 0.5

if "orchestrator.manager" in sys.orig_argv and "run" in sys.orig_argv:
    threading.Thread(target=inject, daemon=True).start()
"""


def found(lab: TestLab, kind: str) -> dict[str, str]:
    """The advice, by the object's name."""
    findings = json.loads(lab.run("status", "--format=json").stdout).get("findings", ())
    return {each["name"]: each["advice"] for each in findings if each["kind"] == kind}


@pytest.mark.logs_error("the (controller|search for problems) failed on the service .* and will retry")
def test_a_swarm_contains_its_own_faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text(BUGS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with temporary_lab(3, 1, with_registry=False) as lab:
        lab.lead("m1")
        lab.import_busybox("base", "busybox")
        for name in ("bad", "good"):
            lab.swarmctl("service", "create", f"--name={name}", "--replicas=4", *SERVE)
        survivors = {task.id for task in lab.running("bad") if task.node != "w1"}
        assert len(survivors) == 3

        (tmp_path / "raise").touch()
        lab.kill("w1")
        eventually(lambda: sum(task.node != "w1" for task in lab.running("good")) == 4, timeout=90)
        assert {task.id for task in lab.running("bad") if task.node != "w1"} == survivors
        assert found(lab, "set-aside").keys() == found(lab, "not-checked").keys() == {"bad"}
        assert not found(lab, "state-differs") and not found(lab, "not-compared")

        (tmp_path / "alter-m3").touch()
        advice = eventually(lambda: found(lab, "state-differs"))
        assert advice.keys() == {"m3"}
        for command in re.findall(r"swarmctl (node \w+ \w+)", advice["m3"]):
            lab.swarmctl(*command.split(), node="m1")
        eventually(lambda: not found(lab, "without-vote") and lab.managers_reachable(), timeout=90)

        lab.swarmctl("service", "rm", "bad")
        eventually(lambda: not found(lab, "set-aside"))
        (tmp_path / "alter-m1").touch()  # only a majority that includes the repaired manager can name the leader
        eventually(lambda: found(lab, "state-differs").keys() == {"m1"})


def test_a_crashed_task_restarts_while_no_leader_is_reachable() -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        lab.import_busybox("base", "busybox", "sh")
        options = "--constraint=node.role==worker", "--publish=8302:80", "--mount=source=data,target=/data"
        lab.swarmctl(
            "service",
            "create",
            "--name=web",
            *options,
            "--health-cmd=/bin/busybox true",
            "--health-interval=1s",
            *SERVE,
        )
        (task,) = lab.running("web")
        _, pid = lab.task_pid(task.id)
        lab.kill("m1")
        os.kill(pid, signal.SIGKILL)
        eventually(lambda: not Path(f"/proc/{pid}").exists())
        eventually(lambda: lab.get("w1", 8302, "/") == "served")

        lab.start("m1")
        said = "restarted once while no leader was reachable (exit code 137)"
        eventually(lambda: said in lab.run("service", "ps", "--no-trunc", "web").stdout, timeout=90)
        assert [each.id for each in lab.tasks("web")] == [task.id]

        os.kill(lab.task_pid(task.id)[1], signal.SIGKILL)
        eventually(lambda: [each for each in lab.running("web") if each.id != task.id])
