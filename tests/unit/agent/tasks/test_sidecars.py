"""Which replica of a service a sidecar joins."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.errors import NotFound

from agent.host.layout import ContainerOwner, Directories
from agent.tasks.sidecars import POLL, TIMEOUT, Partner, least_used_partner, wait_for_and_record_partner


def test_a_sidecar_waits_for_a_starting_replica_instead_of_sharing_another(tmp_path: Path) -> None:
    directories = Directories(tmp_path / "state", tmp_path / "run")
    record = directories.container("sibling", ContainerOwner.TASK) / "partner"
    record.parent.mkdir(parents=True)
    record.write_text("web1 11")
    first, starting, started = Partner("web1", 11), Partner("web2", 0), Partner("web2", 12)

    assert least_used_partner([first, starting], ["sibling"], directories) == starting
    assert least_used_partner([first, started], ["sibling"], directories) == started
    assert least_used_partner([starting, first], [], directories) == first
    assert least_used_partner([first], ["sibling"], directories) == first


async def test_the_timeout_applies_only_while_no_partner_is_starting(tmp_path: Path) -> None:
    backends: Any = SimpleNamespace(directories=Directories(tmp_path, tmp_path), sleep=lambda _: asyncio.sleep(0))
    answers = iter([*[Partner("web", 0)] * int(2 * TIMEOUT / POLL), Partner("web", 11)])
    assert (
        await wait_for_and_record_partner("side", "web", lambda _: next(answers), backends, lambda *_: None)
    ).pid == 11
    with pytest.raises(NotFound):
        await wait_for_and_record_partner("side", "web", lambda _: None, backends, lambda *_: None)
