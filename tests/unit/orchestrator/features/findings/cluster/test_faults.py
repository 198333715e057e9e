"""An exception in one check hides no other finding, and is no pass."""

from dataclasses import replace
from typing import Any

import pytest
from swarm.identity.peers import LOCAL_PEER
from swarm.v1 import types_pb2 as types

from orchestrator.api import overview
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.features import findings
from orchestrator.features.findings.cluster import nodes
from orchestrator.features.findings.storage import volumes
from orchestrator.features.findings.teams import caller_in_team
from tests.support.simulations.control_plane.actions import raising
from tests.support.snapshots.findings import NOW, TEAMS, kinds, managers, node, service, swarm, three

OTHERS = {"note db stopped", "note w1 drained"}


def status(faults: Faults, caller: Any = LOCAL_PEER) -> set[str]:
    """The objects with the name `bad` are checked first."""
    services, drained = [service("bad"), service("db")], node("w1")
    for each in services:
        each.stopped = True
    drained.spec.availability = types.AVAILABILITY_DRAIN
    state = swarm(*three(), *TEAMS, *services, node("bad"), drained, types.Volume(id="v", spec={"name": "bad"}))
    observed = replace(managers("m1", "m2", "m3"), own_faults=faults.fork())
    return set(kinds(list(overview.status_of(state, observed, NOW, caller).findings)))


@pytest.mark.parametrize(
    ("owner", "function", "name"),
    [
        (TaskCounter, "of", "bad"),
        (nodes, "node_state_finding", "bad"),
        (volumes, "_unusable_volume_finding", "bad"),
        (findings, "fitness_findings", ""),
        (findings, "without_alerts_of_clones", ""),
        (overview, "backup_ages", ""),
    ],
)
def test_status_names_what_it_could_not_check_and_shows_the_rest(
    owner: Any, function: str, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    raising(monkeypatch, owner, function, lambda *given: not name or f'name: "{name}"' in str(given[1]))
    faults = Faults()
    assert status(faults) == status(faults) >= {f"warning {name} not-checked", *OTHERS}
    assert len(caplog.records) == 1
    assert ("warning  not-checked" in status(faults, caller_in_team("db"))) == (not name)
    with pytest.raises(KeyError, match="a bug"):
        status(STRICT)
    monkeypatch.undo()
    assert status(faults) == {"note bad stopped", *OTHERS}
