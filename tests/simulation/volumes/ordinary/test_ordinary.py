"""Random histories of ordinary commands. Planted defects show that the ledger notices a loss on each kind of storage."""

import pytest

from tests.simulation.volumes.ordinary.commands import play
from tests.simulation.volumes.ordinary.programs import STACKS


@pytest.mark.parametrize("seed", range(8 * len(STACKS)))
def test_no_ordinary_command_loses_data(seed: int) -> None:
    assert play(seed).start_count


@pytest.mark.slow
def test_a_history_of_each_main_kind_of_storage_loses_nothing() -> None:
    assert all(play(1, stack).start_count for stack in ("anonymous", "directory", "uploads", "nfs-volume", "failover"))


def test_status_names_the_files_of_a_successor_that_wrote_at_the_same_moment_as_the_old_task() -> None:
    assert any("/data of redis has lost writes" in line for line in play(200010).story)


def test_a_seed_replays() -> None:
    assert play(3).story == play(3).story


def nothing(*_, **__) -> tuple:
    return ()


def all_set_aside(_snapshot, node, *_) -> list[str]:
    return [each.name for each in node.description.used_volumes if "-image." in each.name]


VOLUMES, FEATURES = "orchestrator.core.volumes", "orchestrator.features"
DEFECTS = {  # what is replaced by what, in which stack, and what the simulation says
    "a short wait for a silent host": ({f"{VOLUMES}.anonymous.SILENCE": 10.0}, "anonymous", "runs without"),
    "no wait for a reboot": ({f"{VOLUMES}.anonymous.REBOOT": 60.0}, "anonymous", "runs without"),
    "no finding of left files": (
        {f"{FEATURES}.findings.storage.anonymous._left_on": nothing},
        "anonymous",
        "status does not name",
    ),
    "all that was set aside goes": ({f"{VOLUMES}.discarding._unwanted": all_set_aside}, "image-files", "last written"),
    "directories bind nothing": ({f"{VOLUMES}.directories.binds_slot": nothing}, "directory", "runs without"),
    "replicas spread": ({f"{VOLUMES}.companions.wants_one_node": nothing}, "uploads", "does not see"),
    "no wait for a silent writer": (
        {f"{VOLUMES}.shared_storage.shared_storage_of": lambda *_: set()},
        "nfs-volume",
        "two tasks",
    ),
    "a short lease timer": ({"orchestrator.core.controllers.leases.TAKEOVER_DELAY": 1.0}, "nfs-directory", "two tasks"),
    "no finding of project files": (
        {f"{FEATURES}.findings.project_file_findings": nothing},
        "project",
        "status does not name",
    ),
    "an early failover": (
        {f"{VOLUMES}.failover.TAKEOVER_DELAY": 1.0, f"{VOLUMES}.failover.failover_time": lambda *_: 0.0},
        "failover",
        "runs without",
    ),
    "any node may go": ({"orchestrator.api.nodes.changes.why_not_remove": nothing}, "database", "no node has all"),
    "no question before an empty volume": (
        {f"{FEATURES}.delivery.requests.deploying._check_nothing_emptied": nothing},
        "database",
        "without",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("defect", DEFECTS)
def test_the_simulation_notices_a_planted_defect(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    replacements, stack, noticed = DEFECTS[defect]
    for target, replacement in replacements.items():
        monkeypatch.setattr(target, replacement)
    with pytest.raises(AssertionError, match=noticed):
        for seed in range(40):
            play(seed, stack)
