"""How often 200 hosts download an image from outside, and whether all get it, also when things go wrong."""

import asyncio

import pytest
from swarm.v1.image_peers_pb2 import LocateImageRequest as Request
from swarm.v1.types_pb2 import TASK_STATE_RUNNING

from agent.images.peers import acquisition
from orchestrator.core.images.tracker import MAX_PULLS, MAX_UPLOADS, OVERDUE
from tests.support.simulations.image_distribution import DIGEST, PULL, TRANSFER, Swarm

pytestmark = pytest.mark.slow


@pytest.mark.essential
@pytest.mark.parametrize("seed", range(2))
def test_a_few_hosts_download_and_the_holders_multiply(seed):
    swarm = Swarm(200, seed)
    swarm.run(swarm.names)
    assert swarm.stored == set(swarm.names)
    assert swarm.downloads == MAX_PULLS
    assert swarm.most_uploads == MAX_UPLOADS
    assert max(swarm.took.values()) < PULL + 6 * TRANSFER


def test_a_slow_pull_has_no_deadline(monkeypatch):
    monkeypatch.setattr(acquisition, "TIMEOUT", PULL / 2)
    swarm = Swarm(1)
    swarm.run(swarm.names)
    assert swarm.stored == set(swarm.names)


def test_each_platform_has_its_own_downloads():
    swarm = Swarm(200, architectures=("amd64", "arm64"))
    swarm.run(swarm.names)
    assert swarm.stored == set(swarm.names) and swarm.downloads == 2 * MAX_PULLS


@pytest.mark.parametrize("seed", range(5))
def test_failing_downloaders_are_replaced_while_the_leader_changes(seed):
    swarm = Swarm(200, seed)
    swarm.faults = [swarm.random.choice(["fails", "hangs", "dies"]) for _ in range(4)]
    swarm.peers = dict.fromkeys(swarm.random.sample(swarm.names, 10), "lies")
    swarm.run(swarm.names, swarm.change_leader(swarm.random.uniform(2, 50)))
    assert swarm.stored == set(swarm.names) - swarm.dead
    assert swarm.downloads <= 4 + 2 * MAX_PULLS
    assert max(swarm.took.values()) < 5 * OVERDUE


@pytest.mark.parametrize("at", [3, 15, 24, 30])
def test_a_new_leader_learns_the_downloads_and_holders(at):
    swarm = Swarm(200)
    swarm.run(swarm.names, swarm.change_leader(at))
    assert swarm.stored == set(swarm.names) and swarm.downloads == MAX_PULLS


@pytest.mark.parametrize("registry", ["down", "silent"])
def test_an_outage_stops_no_task_if_any_host_has_the_image(registry):
    swarm = Swarm(200)
    swarm.registry, swarm.stored = registry, {"n199"}
    swarm.run(swarm.names[:-1])
    assert swarm.stored == set(swarm.names)
    assert max(swarm.took.values()) < 10 + 6 * TRANSFER


def test_all_hosts_learn_the_registrys_error_if_none_has_the_image():
    swarm = Swarm(200)
    swarm.registry = "down"
    swarm.run(swarm.names)
    assert [str(error) for error in swarm.errors.values()] == ["the registry cannot be reached"] * 200
    assert max(swarm.took.values()) < 40 and swarm.calls < 5000


def test_a_single_task_waits_for_one_call():
    swarm = Swarm(3)
    swarm.run(["n0"])
    assert swarm.took["n0"] < 1.1 * PULL + 0.02 and swarm.downloads == 1


def test_hosts_that_run_the_service_send_its_image():
    swarm = Swarm(10)
    swarm.stored = {"n9"}
    swarm.world.add_task("n9", DIGEST, TASK_STATE_RUNNING)
    swarm.run(swarm.names[:-1])
    assert swarm.stored == set(swarm.names) and swarm.downloads == 0


def test_holders_that_have_lost_the_image_cause_no_rush_to_the_registry():
    swarm = Swarm(200)
    for name in swarm.names[150:]:
        swarm.world.add_task(name, DIGEST, TASK_STATE_RUNNING)
    swarm.run(swarm.names[:150])
    assert swarm.stored == set(swarm.names[:150]) and swarm.downloads <= 2 * MAX_PULLS


def test_without_a_leader_each_host_pulls_at_once():
    swarm = Swarm(20)
    swarm.leader = None
    swarm.run(swarm.names)
    assert swarm.downloads == 20 and max(swarm.took.values()) < 1.1 * PULL + 0.02


def test_waiting_hosts_help_themselves_if_the_leader_stays_away():
    swarm = Swarm(20)

    async def lose_leader():
        await asyncio.sleep(3)
        swarm.leader = None

    swarm.run(swarm.names, lose_leader())
    assert swarm.stored == set(swarm.names) and max(swarm.took.values()) < 20 + 1.1 * PULL


def test_a_host_that_the_registry_refuses_gets_nothing_from_peers():
    swarm = Swarm(2)
    swarm.registry, swarm.stored = "refusing", {"n1"}
    swarm.world.add_task("n1", DIGEST, TASK_STATE_RUNNING)
    swarm.run(["n0"])
    assert swarm.stored == {"n1"} and "n0" in swarm.errors


@pytest.mark.parametrize(
    "claim",
    [
        Request(pull=Request.PULL_RUNNING),
        Request(outcome=Request.OUTCOME_STORED),
        Request(failed_peers=[f"n{number}" for number in range(50)]),
        Request(peer_id="n1"),
    ],
)
def test_a_lying_worker_blocks_nobody(claim):
    swarm = Swarm(50)
    swarm.world.add_task("n0", DIGEST)
    claim.digest = DIGEST

    async def lie():
        while True:
            await swarm.leader.locate("n0", claim)
            await asyncio.sleep(0.1)

    swarm.run(swarm.names[1:], lie())
    assert swarm.stored == set(swarm.names[1:]) and swarm.downloads <= MAX_PULLS
    assert max(swarm.took.values()) < PULL + 6 * TRANSFER


def test_a_worker_cannot_hide_the_holder_among_invented_ones():
    swarm = Swarm(120)
    swarm.stored = {"n0"}
    swarm.world.publish("web:1", ["n0"], amd64=DIGEST)
    swarm.world.add_task("n1", DIGEST)

    async def lie():
        while True:
            for name in swarm.names[2:]:
                await swarm.leader.locate("n1", Request(digest=DIGEST, peer_id=name))
            await asyncio.sleep(0.5)

    swarm.run(["n2"], lie(), own=True)
    assert "n2" in swarm.stored


def test_an_image_of_the_swarm_spreads_from_a_slow_holder_and_never_from_a_registry():
    swarm = Swarm(200)
    swarm.stored, swarm.peers = {"n0"}, {"n0": "slow"}
    swarm.world.publish("web:1", ["n0"], amd64=DIGEST)
    swarm.run(swarm.names[1:5], swarm.change_leader(7), own=True)
    assert swarm.stored == set(swarm.names[:5]) and swarm.downloads == 0


def test_the_error_names_the_holders_that_are_not_reachable():
    swarm = Swarm(4)
    swarm.stored, swarm.peers = {"n1"}, {"n1": "lies"}
    swarm.world.publish("web:1", ["n0", "n1"], amd64=DIGEST)
    swarm.world.set_down("n0")
    swarm.run(["n2"], own=True)
    assert str(swarm.errors["n2"]) == (
        "image web is only on nodes of this swarm, and no node that has it is reachable: n0 is down; "
        "n1 did not deliver it (its layer does not match the digest); start such a node, or build or push the image again"
    )
    assert swarm.downloads == 0


def test_an_image_of_the_swarm_is_not_pulled_if_no_manager_answers():
    swarm = Swarm(1)
    swarm.leader = None
    swarm.run(["n0"], own=True)
    assert "no manager says on which" in str(swarm.errors["n0"]) and swarm.downloads == 0


@pytest.mark.parametrize("seconds", [1, 20, 50])
@pytest.mark.parametrize("fault", ["the holder resets connections", "the holder is down", "there is no leader"])
def test_an_image_of_the_swarm_arrives_after_a_passing_failure(fault, seconds):
    swarm = Swarm(3)
    swarm.stored = {"n0"}
    swarm.world.publish("web:1", ["n0"], amd64=DIGEST)
    if fault == "the holder is down":
        swarm.world.set_down("n0")
    elif fault == "there is no leader":
        swarm.leader = None
    else:
        swarm.peers["n0"] = "resets"

    async def heal():
        await asyncio.sleep(seconds)
        swarm.peers.clear()
        swarm.leader = swarm.leader or swarm.new_leader()
        swarm.world.set_ready("n0")

    swarm.run(["n1", "n2"], heal(), own=True)
    assert swarm.stored == set(swarm.names) and not swarm.errors
