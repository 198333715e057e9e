"""`swarmctl watch` in a terminal of 80×24, against the managers' real API."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from swarm.v1 import types_pb2 as types
from textual.pilot import Pilot
from textual.widgets import DataTable, Input, Log, Static

from orchestrator.cli.watching.app import WatchApp, natural
from orchestrator.cli.watching.logs import LogScreen
from orchestrator.cli.watching.source import SwarmReader
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.store import Create
from tests.support.managers.api import ServedApi, web

pytestmark = pytest.mark.slow

PAUSE = 0.05


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        for name, slots in (("web", 2), ("db", 1)):
            spec = web(name, replicas=slots)
            made.commit([Create(types.Service(id=f"id-{name}", spec=spec, revision_id=f"r-{name}"))])
            made.commit([Create(types.ServiceRevision(id=f"r-{name}", service_id=f"id-{name}", number=1, spec=spec))])
            for slot in range(1, slots + 1):
                task = types.Task(
                    id=f"{name}{slot}", service_id=f"id-{name}", service_name=name, slot=slot, node_id="m1"
                )
                task.desired_state = task.status.state = types.TASK_STATE_RUNNING
                made.commit([Create(task)])
        yield made


class HeadlessApp(WatchApp):
    """There is no terminal that it could give away."""

    def suspend(self) -> Any:
        return nullcontext()


class Screen:
    """What a person sees and does."""

    def __init__(self, pilot: Pilot[None], shells: list[Sequence[str]]) -> None:
        self.pilot = pilot
        self.shells = shells

    def names(self) -> list[str]:
        """The first column of the table."""
        table = self.pilot.app.screen_stack[0].query_one(DataTable)
        return [str(table.get_row_at(row)[0]) for row in range(table.row_count)]

    async def sees(self, check: Callable[[], bool]) -> None:
        """Waits until the screen shows it."""
        async with asyncio.timeout(60):
            while not check():
                await self.pilot.pause(PAUSE)


@asynccontextmanager
async def watching(managers: ServedApi, command: Sequence[str] = ("true",)) -> AsyncIterator[Screen]:
    shells: list[Sequence[str]] = []
    session = Session(Target(host=managers.host).find(), failover_timeout=1.0)
    app = HeadlessApp(SwarmReader(session), lambda *words: [*command, *words], shells.append, interval=0.2)
    async with app.run_test(size=(80, 24)) as pilot:
        screen = Screen(pilot, shells)
        await screen.sees(lambda: screen.names() == ["db", "web"])
        yield screen


async def test_the_table_follows_the_swarm_and_leads_to_tasks_and_back(managers: ServedApi) -> None:
    async with watching(managers) as screen:
        managers.commit([Create(types.Service(id="new", spec=web("cache", replicas=0)))])
        await screen.sees(lambda: screen.names() == ["cache", "db", "web"])
        await screen.pilot.press("down", "down", "enter")
        await screen.sees(lambda: screen.names() == ["web.1", "web.2"])
        await screen.pilot.press("escape")
        await screen.sees(lambda: screen.names() == ["cache", "db", "web"])
        await screen.pilot.press("2")
        await screen.sees(lambda: screen.names() == ["host1"])
        await screen.pilot.press("4")
        await screen.sees(lambda: screen.names() == ["manager", "node"])
        await screen.pilot.press("down")
        detail = screen.pilot.app.query_one("#detail", Static)
        await screen.sees(lambda: "check that swarmd runs there" in str(detail.render()))


async def test_lines_are_sorted_and_filtered(managers: ServedApi) -> None:
    async with watching(managers) as screen:
        await screen.pilot.press("o")
        await screen.sees(lambda: screen.names() == ["db", "web"])  # by replicas: 1/1, 2/2
        await screen.pilot.press("slash", "w", "e", "enter")
        await screen.sees(lambda: screen.names() == ["web"])
        assert screen.pilot.app.query_one(Input).value == "we"
        await screen.pilot.press("escape")
        await screen.sees(lambda: screen.names() == ["db", "web"])
    assert sorted(["web.10", "web.2", "web.1"], key=natural) == ["web.1", "web.2", "web.10"]


async def test_one_key_shows_the_logs_of_a_task_until_another_ends_them(managers: ServedApi) -> None:
    async with watching(managers, ("sh", "-c", 'echo "$@"; exec sleep 1000', "swarmctl")) as screen:
        await screen.pilot.press("3")
        await screen.sees(lambda: screen.names() == ["db.1", "web.1", "web.2"])
        await screen.pilot.press("l")
        await screen.sees(lambda: isinstance(screen.pilot.app.screen, LogScreen))
        log = screen.pilot.app.screen.query_one(Log)
        await screen.sees(lambda: list(log.lines[:1]) == ["service logs --follow --tail 100 db.1"])
        await screen.pilot.press("escape")
        await screen.sees(lambda: screen.names() == ["db.1", "web.1", "web.2"])


async def test_one_key_opens_a_shell_in_the_chosen_service_but_not_in_a_node(managers: ServedApi) -> None:
    async with watching(managers, ()) as screen:
        await screen.pilot.press("down", "s")
        await screen.sees(lambda: screen.shells == [["exec", "-it", "web", "sh"]])
        await screen.pilot.press("2")
        await screen.sees(lambda: screen.names() == ["host1"])
        await screen.pilot.press("s")
        await screen.sees(lambda: len(screen.pilot.app._notifications) == 1)
        assert len(screen.shells) == 1


async def test_a_lost_manager_is_said_and_the_table_stays(managers: ServedApi) -> None:
    async with watching(managers) as screen:
        managers.api.log.lose_leadership()
        summary = screen.pilot.app.query_one("#summary", Static)
        await screen.sees(lambda: "Update failed" in str(summary.render()))
        assert screen.names() == ["db", "web"]
