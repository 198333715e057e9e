"""Real managers with 300 simulated hosts and 2,100 tasks. Checks counts that do not depend on the machine."""

import pytest

from orchestrator.api.nodes.diagnosis import GROUP
from tests.bench.scale.swarm import large_swarm
from tests.bench.scale.table import Meter

HOSTS, TASKS = 300, 2_100  # more hosts than a manager keeps connections to


def check_commands_that_ask_all_nodes(swarm):
    meter, agentless = Meter(swarm), len(swarm.managers)

    def lines(*words):
        done = swarm.swarmctl(meter.leader, *words)
        return len(done.stdout.splitlines()), len(done.stderr.splitlines())

    assert lines("volume", "ls") == (2, agentless)
    assert lines("volume", "rm", "--force", "other")[0] <= 1
    assert lines("ps", "--all-nodes") == (1, agentless + 1)  # and the hint that there are services
    assert lines("system", "df") == (1 + HOSTS, agentless)
    assert lines("stats", "--no-stream") == (1 + TASKS, 0)
    assert lines("service", "logs", "--tail", "2", "web") == (2 * TASKS, 0)
    assert meter.count("calls") < HOSTS  # the sessions have carried these; on a busy machine, nearly all
    assert swarm.swarmctl(meter.leader, "doctor").stdout.count("!") == agentless
    assert meter.count("probes") == HOSTS * (GROUP - 1)


@pytest.mark.exclusive
def test_changes_cost_messages_bytes_and_log_entries_for_what_they_touch():
    with large_swarm(HOSTS) as swarm:
        swarm.connect()
        Meter(swarm).until_quiet()  # the hosts are still learning of each other
        meter = Meter(swarm)
        swarm.create("web", TASKS)
        meter.until_running(TASKS)
        meter.until_quiet()
        assert meter.count("assigned") == TASKS
        assert meter.count("bytes") < 600 * TASKS
        assert meter.count("messages") < 3 * TASKS
        assert meter.entries() < TASKS / 2

        check_commands_that_ask_all_nodes(swarm)

        meter = Meter(swarm)
        swarm.fail_a_task(0)
        meter.until_running(1)
        meter.until_quiet()
        assert meter.count("bytes") < 2_000
        assert meter.count("messages") <= 8
        assert meter.entries() <= 5

        meter = Meter(swarm)
        lost = swarm.unplug_a_host()
        meter.until_running(lost)
        assert meter.count("assigned") == lost == TASKS // HOSTS
        assert meter.count("messages") <= 4 * lost
        assert [node.status.message for node in swarm.nodes("down")] == ["its host does not answer"]
        assert swarm.verdicts() == 1
