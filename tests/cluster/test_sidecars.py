"""Tasks that use the network of another container."""

from pathlib import Path

from tests.support.lab import TestLab
from tests.support.waiting import eventually

CREATE = ("service", "create", "--constraint", "node.hostname==w1", "--restart-delay", "100ms")


def networks(lab: TestLab, service: str) -> set[Path]:
    return {Path(f"/proc/{lab.task_pid(task.id)[1]}/ns/net").readlink() for task in lab.running(service)}


def test_each_replica_has_a_sidecar_that_follows_it(lab: TestLab) -> None:
    lab.swarmctl(*CREATE, "--name", "web", "--replicas", "2", "web")
    anywhere = ("service", "create", "--restart-delay", "100ms")
    lab.swarmctl(*anywhere, "--name", "side", "--replicas", "2", "--network", "container:web", "web", "sleep", "1000")
    assert networks(lab, "side") == networks(lab, "web")
    assert lab.resolve(lab.running("side")[0].id, "web")
    assert "container:web" in lab.swarmctl("service", "inspect", "--pretty", "side")
    lab.kill_daemon("w1")
    lab.start_daemon("w1")
    lab.swarmctl("service", "update", "--force", "web")
    eventually(lambda: networks(lab, "side") == networks(lab, "web"), timeout=90, period=0.5)
    assert any("network of web, which has exited" in task.error for task in lab.tasks("side"))
    assert "publish them with web" in lab.refused("service", "update", "--publish-add", "80", "side")[1]


def test_a_task_waits_for_a_standalone_container(lab: TestLab) -> None:
    lab.swarmctl(*CREATE, "--detach", "--name", "side", "--network", "container:vpn", "web", "sleep", "1000")
    lab.swarmctl("run", "--node", "w1", "--detach", "--name", "vpn", "web")
    try:
        (task,) = lab.wait_running("side", 1, timeout=60)
        assert "container" in eventually(lambda: lab.fetch_inside(task.id, "http://127.0.0.1/cgi-bin/whoami"))
    finally:
        lab.swarmctl("rm", "--node", "w1", "--force", "vpn")
