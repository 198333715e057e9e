"""Which replica of a service a sidecar joins."""

from __future__ import annotations

from pathlib import Path

from agent.host.layout import Directories, Owner
from agent.tasks.sidecars import Partner, least_used


def test_a_sidecar_waits_for_a_starting_replica_instead_of_sharing_another(tmp_path: Path) -> None:
    directories = Directories(tmp_path / "state", tmp_path / "run")
    record = directories.container("sibling", Owner.TASK) / "partner"
    record.parent.mkdir(parents=True)
    record.write_text("web1 11")
    first, starting, started = Partner("web1", 11), Partner("web2", 0), Partner("web2", 12)

    assert least_used([first, starting], ["sibling"], directories) is None
    assert least_used([first, started], ["sibling"], directories) == started
    assert least_used([starting, first], [], directories) == first
    assert least_used([first], ["sibling"], directories) == first
