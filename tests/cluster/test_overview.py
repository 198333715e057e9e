"""What the swarm reports about itself."""

import json

import pytest

from tests.support.lab import TestLab
from tests.support.waiting import eventually


@pytest.mark.essential
def test_every_manager_knows_what_happened_and_what_is_unhealthy(lab: TestLab) -> None:
    """The commands run through each manager, so also through followers. No other test has a service of this name."""
    # The pause lets the last `touch` finish: it is killed when the script exits.
    script = "while [ ! -e /stop ]; do sleep 0.1; done; sleep 1; exit 3"
    lab.swarmctl("service", "create", "--name", "noted", "--restart-condition", "none", "web", "sh", "-c", script)
    assert "service noted" not in lab.run("status").stdout
    uses = [f"touch /{manager}" for manager in ("m1", "m2", "m3")] + ["touch /stop"]
    for manager, use in zip(("m1", "m2", "m3", "m1"), uses, strict=True):
        lab.swarmctl("exec", "noted", *use.split(), node=manager)
    wanted = ["create", "start", *(f"exec_start: {use}" for use in uses), "die"]

    def is_reported(manager: str) -> bool:
        lines = lab.swarmctl("events", "--filter", "service=noted", "--format", "json", node=manager).splitlines()
        actions = [json.loads(line)["Action"] for line in lines]
        assert sorted(actions) == sorted(wanted), actions
        return True

    for manager in ("m1", "m2", "m3"):
        eventually(lambda manager=manager: is_reported(manager))
    status = lab.run("status", node="m2")
    assert status.returncode == 1 and "service noted lacks tasks (0 of 1 running): exit code 3" in status.stdout
    assert "yes, the next" in lab.swarmctl("service", "explain", "noted", node="m3")
