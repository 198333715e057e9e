"""The holders of the swarm's own images, while nodes fail, fill up and lose their disks, and the leader changes."""

import random

import pytest

from orchestrator.core.images import catalog
from orchestrator.core.images.holders import FETCH_TIMEOUT, MAX_HOLDERS, ImageHolders
from orchestrator.core.store import Remove, kinds
from orchestrator.features.findings.workloads.images import image_findings
from tests.support.images.holders import Swarm

STEPS = 300


def kept_copies(swarm: Swarm) -> dict[str, set[str]]:
    """For each image of a revision: the holders that really have it."""
    used = {revision.spec.task.container.image_digest for revision in swarm.snapshot.revisions}
    return {
        digest: {
            node.id
            for node in swarm.snapshot.nodes
            if digest in swarm.disks[node.id] and catalog.is_chosen_holder(swarm.snapshot, node.id, digest)
        }
        for digest in used
    }


def mishap(swarm: Swarm, rng: random.Random, step: int) -> None:
    """Never destroys the last copy that a holder has, because no controller could repair that."""
    node = rng.choice(sorted(swarm.snapshot.nodes.ids()))
    is_ready = node in swarm.ready()
    may_lose = all(copies - {node} for copies in kept_copies(swarm).values())
    match rng.choice(
        ["deploy", "deploy", "remove", "power", "power", "drain", "full", "wipe", "rm", "stuck", "leader"]
    ):
        case "deploy" if is_ready:
            name = rng.choice(["web:latest", "api:latest"])
            swarm.publish(name, str(rng.randrange(12)), node)
            swarm.deploy(rng.choice(["one", "two"]), name, kept=3)
        case "remove" if "two" in swarm.snapshot.services:
            swarm.remove_service("two")
        case "power":
            swarm.set_ready(node, not is_ready)
        case "drain":
            swarm.set_drained(node, rng.random() < 0.4)
        case "full":
            swarm.set_full(node, rng.random() < 0.4)
        case "wipe" if may_lose:
            swarm.disks[node].clear()
            if is_ready:
                swarm.work(node)
        case "rm" if may_lose:
            swarm.commit([Remove(kinds.NODE, node)])
            swarm.join(f"new{step}")
        case "stuck":
            swarm.stuck ^= {node}
        case "leader":
            swarm.controller = ImageHolders()


@pytest.mark.parametrize("seed", range(10))
def test_the_last_copy_is_never_given_up_and_the_second_one_returns(seed: int) -> None:
    rng = random.Random(seed)
    swarm = Swarm("m", *(f"w{number}" for number in range(rng.randint(2, 6))))
    for step in range(STEPS):
        mishap(swarm, rng, step)
        swarm.decide()
        assert not ImageHolders().step(swarm.snapshot, swarm.now), "a leader that remembers nothing does the same"
        for node in swarm.ready():
            swarm.prune(node)
        assert all(kept_copies(swarm).values())
        assert all(len(image.variants[0].holders) <= MAX_HOLDERS for image in catalog.table(swarm.snapshot))
        for node in swarm.ready():  # each reports before `SETTLE_DELAY` is over
            swarm.work(node)
        swarm.now += rng.choice([0.1, 5.0, 30.0, FETCH_TIMEOUT])

    swarm.stuck.clear()
    for node in sorted(swarm.snapshot.nodes.ids()):
        swarm.set_ready(node, True)
        swarm.set_drained(node, False)
        swarm.set_full(node, False)
    swarm.settle(2 * FETCH_TIMEOUT)
    assert {len(copies) for copies in kept_copies(swarm).values()} == {2}
    assert all(image.used or image.names for image in catalog.table(swarm.snapshot))
    assert not list(image_findings(swarm.snapshot, swarm.now)) and swarm.controller.wake_at() is None
