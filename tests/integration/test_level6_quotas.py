"""Entries of feature level 6 have the same results as in that release, which checked quotas when it applied them."""

import random
from pathlib import Path

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.store_pb2 import Command, CommandResult
from swarm.v1.teams_pb2 import Quota, Team, TeamSpec

from orchestrator.core.store import Create, Store, Update, copy_of
from orchestrator.core.store.changes import to_action
from tests.support.releases import Program

REPLAY = """
import sys
from swarm.v1.store_pb2 import CommandResult
from orchestrator.store import Store
store = Store()
for index, line in enumerate(open(sys.argv[1]), 1):
    print(CommandResult.FromString(store.apply(index, bytes.fromhex(line))).error_kind or "ok")
"""


def changed(rng: random.Random, service: types.Service) -> types.Service:
    spec = service.spec
    rng.choice((spec.mode.replicated, getattr(spec.mode, "global"), spec.mode.replicated_job)).SetInParent()
    if spec.mode.HasField("replicated"):
        spec.mode.replicated.replicas = rng.randrange(5)
    elif spec.mode.HasField("replicated_job"):
        spec.mode.replicated_job.total_completions, spec.mode.replicated_job.max_concurrent = rng.choices(range(4), k=2)
    for resources in (spec.task.limits, spec.task.reservations):
        resources.memory_bytes, resources.nano_cpus = rng.choices(range(6), k=2)
    service.removing, service.canary.tasks = rng.random() < 0.1, rng.choice((0, 0, 1))
    service.revision_id, service.previous_revision_id = rng.choice("ab"), rng.choice(("", "", "c"))
    service.update_status.state = rng.choice(types.UpdateState.values())
    service.update_status.message = rng.choice(("rolling back on request", "rolling back: on request"))
    return service


@pytest.mark.slow
def test_a_seeded_log_replays_alike(tmp_path: Path) -> None:
    rng, store, lines, results = random.Random(1), Store(), [], []
    team = Team(id="t", spec=TeamSpec(name="shop", quota=Quota(replicas=9, memory_bytes=30, nano_cpus=30)))
    changes = [Create(team), Create(types.Node(id="n1")), Create(types.Node(id="n2"))]
    for index in range(1, 2001):
        entry = Command(schema=6, actions=map(to_action, changes)).SerializeToString()
        lines.append(entry.hex())
        results.append(CommandResult.FromString(store.apply(index, entry)).error_kind or "ok")
        changes = []
        for name in rng.sample(("shop-a", "shop-b", "shop-c", "shop-d", "other"), rng.choice((1, 2))):
            stored = store.snapshot().services.get(name)
            service = copy_of(stored) if stored else types.Service(id=name, spec=types.ServiceSpec(name=name))
            changes.append((Update if stored else Create)(changed(rng, service)))
    (tmp_path / "log").write_text("\n".join(lines))
    released = Program.of(6, tmp_path / "release").python(REPLAY, str(tmp_path / "log"))
    assert released.split() == results and min(results.count("ok"), results.count("FailedPrecondition")) > 300
