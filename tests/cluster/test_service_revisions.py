"""Changes a service over time on real hosts: dry runs, rollbacks, stops, and tasks that move to a node that came
back."""

from tests.support.lab import TestLab
from tests.support.waiting import eventually


def test_a_service_goes_back_stops_starts_and_spreads_again(lab: TestLab) -> None:
    hosts = len(lab.layout.hosts)
    lab.swarmctl("service", "create", "--name", "web", "--replicas", str(hosts), "--update-parallelism", "0", "web")
    lab.swarmctl("service", "update", "--env-add", "VERSION=2", "web")
    assert " Env: VERSION" in lab.swarmctl("service", "diff", "web")
    before = {task.id for task in lab.running("web")}
    assert f"Replaces {hosts} tasks" in lab.swarmctl("service", "rollback", "--dry-run", "web")
    assert {task.id for task in lab.running("web")} == before
    lab.swarmctl("service", "rollback", "--to", "1", "web")
    assert "Env" not in lab.swarmctl("service", "inspect", "--pretty", "web")

    lab.swarmctl("service", "stop", "web")
    assert lab.running("web") == []
    lab.swarmctl("service", "start", "web")
    assert len(lab.running("web")) == hosts

    name = lab.running("web")[0].node
    lab.swarmctl("node", "update", "--availability", "drain", name)
    eventually(lambda: len(tasks := lab.running("web")) == hosts and name not in {task.node for task in tasks})
    lab.swarmctl("node", "update", "--availability", "active", name)
    assert f"→ {name}" in lab.swarmctl("service", "rebalance", "web")
    eventually(lambda: len({task.node for task in lab.running("web")}) == len(lab.running("web")) == hosts)
