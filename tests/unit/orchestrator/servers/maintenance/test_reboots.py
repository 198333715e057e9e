from contextlib import suppress
from unittest.mock import Mock

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, Unavailable
from swarm.v1.overview_pb2 import Forecast, Maintenance, Shortage, SlowTask

from orchestrator.servers.maintenance import boots, reboots
from orchestrator.servers.maintenance.boots import Boot
from orchestrator.servers.maintenance.finishing import Finishing
from orchestrator.servers.maintenance.reboots import Reboots, in_order
from orchestrator.servers.maintenance.waiting import Waiter
from orchestrator.servers.upgrade.plan import InspectedHost, ListedNode

NODES = [ListedNode(name, name, "", "1", 8, True, is_manager=True, is_leader=name == "a") for name in "abc"]
OFF, BOOTED, SERVING = 2, 4, 20  # seconds after the command to reboot


class Site:
    """Three locked managers with a member of a database each. A server is its name."""

    def __init__(self) -> None:
        self.now, self.interrupt_at = 0.0, -1.0
        self.rebooted: dict[str, float] = {}
        self.locked: set[str] = set()
        self.records: set[str] = set()
        self.holds: list[str] = []
        self.slow_tasks: list[SlowTask] = []
        self.move = Mock()
        self.forecast, self.serving_after = Forecast(), SERVING

    def _age(self, name: str) -> float:
        return self.now - self.rebooted.get(name, -1e9)

    def _unready(self) -> list[str]:
        return [name for name in self.rebooted if self._age(name) < self.serving_after]

    def read_boot(self, name: str) -> Boot:
        if OFF <= self._age(name) < BOOTED:
            raise Unavailable("no route")
        has_booted = name in self.rebooted and self._age(name) >= BOOTED
        return Boot(str(has_booted), is_fresh=has_booted and name in self.records)

    def reboot(self, name: str) -> None:
        assert name not in self.rebooted and not self._unready() and not self.locked
        self.rebooted[name] = self.now
        self.records.add(name)
        self.locked.add(name)

    def forget(self, name: str) -> None:
        self.records.remove(name)

    def state(self, name: str) -> Maintenance:
        shortages = [Shortage(id="broken anyway", missing=1)]
        shortages += [Shortage(id="db", missing=1, problem="db lacks one", involves_node=True) for _ in self._unready()]
        holds = self.holds + [f"{each} is shutting down" for each in self.rebooted if self._age(each) < BOOTED]
        return Maintenance(
            shortages=shortages,
            holds=holds,
            slow_tasks=self.slow_tasks,
            voters=set("abc") - self.locked,
            is_up=self._age(name) >= BOOTED,
        )

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        if self.now == self.interrupt_at:
            raise KeyboardInterrupt

    def run(self, *accepted: str, force: bool = False) -> None:
        found, servers = {name: self.read_boot(name) for name in "abc"}, {name: name for name in "abc"}
        waiter = Waiter(lambda *_: None, 100, lambda: self.now, self.sleep)
        work = Reboots(
            servers, found, self.state, lambda _: self.forecast, accepted, Finishing(self.move), waiter, "key", force
        )
        work.run(in_order(NODES, found, if_required=False))


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site()
    monkeypatch.setattr(reboots, "boots", made)
    monkeypatch.setattr(reboots.host, "unlock", lambda name, key: made.locked.discard(name))
    monkeypatch.setattr(reboots.host, "read_host", lambda name: InspectedHost(name, "1", "1"))
    return made


@pytest.mark.parametrize("second", range(1, 88))
def test_each_host_reboots_once_and_alone_despite_an_interruption(site: Site, second: int) -> None:
    site.interrupt_at = second
    with pytest.raises(KeyboardInterrupt):
        site.run()
    for _ in range(BOOTED):
        with suppress(Unavailable):  # the command refuses to begin while a host is off
            site.run()
            break
        site.now += 1
    assert list(site.rebooted) == ["b", "c", "a"] and not site.records and len(site.state("a").shortages) == 1


def test_a_member_that_does_not_return_stops_the_command_and_its_repetition(site: Site) -> None:
    site.serving_after = 10_000
    for _ in range(2):
        with pytest.raises(DeadlineExceeded, match=r"b is not done after 100 s\. Waiting: db lacks one"):
            site.run()
    assert list(site.rebooted) == ["b"]


def test_only_force_passes_a_hold(site: Site) -> None:
    site.holds = ["db.1 must not stop"]
    with pytest.raises(DeadlineExceeded, match=r"must not stop \(--force"):
        site.run()
    assert not site.rebooted
    site.run(force=True)
    assert len(site.rebooted) == 3


def test_only_force_reboots_a_host_while_a_worker_finishes(site: Site) -> None:
    site.slow_tasks = [SlowTask(name="worker.1", is_leaving=True, limit="at most 1h")]
    with pytest.raises(DeadlineExceeded, match=r"worker.1 is finishing its work \(at most 1h\)"):
        site.run()
    assert not site.rebooted
    site.run(force=True)
    assert len(site.rebooted) == 3


def test_a_move_that_is_refused_is_not_repeated(site: Site) -> None:
    site.slow_tasks = [SlowTask(id="t1", name="worker.1", target_id="c")]
    site.move.side_effect = FailedPrecondition("node c is full")
    site.run()
    assert (site.move.call_count, len(site.rebooted)) == (1, 3)


def test_only_downtime_that_was_named_happens(site: Site) -> None:
    site.forecast.effects.add(type="service", name="cache", outcome="needs-person", ready_before=1)
    with pytest.raises(DeadlineExceeded, match="cache would be down too"):
        site.run()
    site.run("cache")
    assert len(site.rebooted) == 3


def test_if_required_still_waits_for_the_host_of_an_interrupted_command() -> None:
    found = {"a": Boot("1", is_fresh=True), "b": Boot("1"), "c": Boot("1", is_required=True)}
    assert [node.name for node in in_order(NODES, found, if_required=True)] == ["a", "c"]


def test_a_host_reboots_although_its_disk_takes_no_record() -> None:
    def run(script: str, *, check: bool = True) -> None:
        if check and str(boots.RECORD) in script:
            raise FailedPrecondition("Read-only file system")

    boots.reboot(server := Mock(run=Mock(side_effect=run)))
    server.run.assert_called_with("systemctl reboot")
