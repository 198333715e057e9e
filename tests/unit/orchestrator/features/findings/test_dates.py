"""Each finding says since when it holds."""

import asyncio
from pathlib import Path

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.overview_pb2 import GetStatusRequest

from orchestrator.features.findings import observer
from orchestrator.features.findings.dates import FindingDates
from orchestrator.features.findings.finding import Kind, finding
from tests.support.managers.api import CONTEXT, Api
from tests.support.managers.api_objects import service
from tests.support.waiting import until


def since(dates: FindingDates, kind: Kind, now: float, own: float = 0.0) -> int:
    found = finding("service", "web", kind, "", "", since=own)
    dates.fill_in_missing_dates([found], now)
    return found.since.seconds


def test_an_outage_keeps_its_date_until_it_is_over() -> None:
    dates = FindingDates()
    assert since(dates, "lacks-tasks", 100, own=90) == since(dates, "crashing", 200) == 90
    assert since(dates, "stopped", 200) == since(dates, "stopped", 300) == 200
    dates.keep_only([finding("service", "web", "stopped", "", "")])
    assert (since(dates, "crashing", 400), since(dates, "stopped", 400)) == (400, 200)


def test_dates_outlast_a_restart_and_a_damaged_file_does_no_harm(tmp_path: Path) -> None:
    dates = FindingDates(tmp_path / "findings.json")
    since(dates, "crashing", 100)
    dates.save()
    assert since(FindingDates(tmp_path / "findings.json"), "crashing", 200) == 100
    (tmp_path / "findings.json").write_text("[[1]")
    assert since(FindingDates(tmp_path / "findings.json"), "crashing", 200) == 200


async def test_a_manager_that_is_not_asked_dates_findings_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """So a follower has the dates when it becomes the leader."""
    monkeypatch.setattr(observer, "DATES_INTERVAL", 0.001)
    api, file = await Api().start(), tmp_path / "findings.json"
    api.observer.dates, began = FindingDates(file), api.clock.wall()
    watching = asyncio.create_task(api.observer.update_dates_periodically())
    await until(file.exists)
    await api.transactions.commit(service(api)[1])
    await until(lambda: "web" in file.read_text())
    await cancel_and_wait(watching)
    api.clock.advance(30)
    found = (await api.overview.GetStatus(GetStatusRequest(), CONTEXT)).findings
    assert {each.since.seconds for each in found} == {began} and "web" in {each.name for each in found}


def test_a_crash_loop_keeps_its_date_when_its_first_tasks_leave_the_history() -> None:
    dates = FindingDates()
    assert since(dates, "crashing", 147, own=100) == since(dates, "crashing", 900, own=700) == 100
