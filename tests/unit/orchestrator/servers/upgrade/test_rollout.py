"""Carrying out a plan, with a swarm in memory. tests/cluster/servers/test_upgrade.py uses real servers."""

from collections.abc import Callable

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, Unavailable
from swarm.concurrency.supervision import RECOVERED_AFTER
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.servers.remote import Server
from orchestrator.servers.upgrade import host, settings
from orchestrator.servers.upgrade.plan import ListedSwarm, Problem, UpgradeStep, plan_rollback, plan_upgrade
from orchestrator.servers.upgrade.rollout import Rollout
from tests.support.servers.upgrade_swarms import NEW, state

NAMES = "m1 m2 m3 w1"
HELD = ClusterSpec(labels={"swarm.upgrade": NEW.version})


class Site:
    """`fails` says which host goes down when another one is switched."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, fails: dict[str, str]) -> None:
        self.spec, self.fails, self.time = ClusterSpec(), fails, 0.0
        self.upgraded: list[str] = []
        self.down: list[str] = []
        self.switched_at: dict[str, float] = {}
        self.is_ailing: Callable[[str], bool] = lambda _: False
        monkeypatch.setattr(
            host, "read_host", lambda server: state(NAMES, upgraded=self.upgraded, down=self.down)[1][server.name]
        )

    def read(self) -> ListedSwarm:
        return state(NAMES, upgraded=self.upgraded, down=self.down)[0]

    def problems(self) -> list[Problem]:
        ailing = filter(self.is_ailing, NAMES.split())
        return [Problem(f"node {name} had to restart a loop", "swarmd-loop-failed", name) for name in ailing]

    def age(self, name: str) -> float:
        """The seconds since the host was switched. Negative if it was not."""
        return self.time - self.switched_at.get(name, self.time + 1)

    def change(self, edit: Callable[[ClusterSpec], None]) -> None:
        edit(self.spec)

    def switch(self, server: Server, _: UpgradeStep) -> None:
        assert self.spec.heartbeat_period.seconds == settings.HEARTBEAT and "swarm.upgrade" in self.spec.labels
        self.upgraded.append(server.name)
        self.switched_at[server.name] = self.time
        self.down.append(self.fails.get(server.name, ""))

    def sleep(self, seconds: float) -> None:
        self.time += seconds

    def upgrade(self, *, force: bool = False) -> None:
        servers = {name: Server(name) for name in NAMES.split()}
        rollout = Rollout(self, servers, self.switch, lambda *_: None, "", 60, False, lambda: self.time, self.sleep)
        swarm, hosts = state(NAMES, upgraded=self.upgraded)
        rollout.run(plan_upgrade(swarm, hosts, NEW.version, self.problems(), parallelism=1, force=force), NEW.version)


def test_the_level_is_held_afterwards_and_the_heartbeat_is_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {})
    site.upgrade()
    assert (site.upgraded, site.spec) == (["m2", "m3", "m1", "w1"], HELD)


def test_a_host_that_does_not_return_stops_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {"m3": "m3"})
    with pytest.raises(DeadlineExceeded, match=r"(?s)--rollback.*m3 did not return within 60 s: its swarmd does not"):
        site.upgrade()
    assert (site.upgraded, site.spec) == (["m2", "m3"], HELD)


def test_a_manager_that_fails_meanwhile_stops_the_run_before_the_quorum_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = Site(monkeypatch, {"m3": "m2"})
    with pytest.raises(FailedPrecondition, match="quorum while m1 restarts; start m2 first"):
        site.upgrade()
    assert (site.upgraded, site.spec) == (["m2", "m3"], HELD)


@pytest.mark.parametrize(("delay", "upgraded"), [(0, ["m2"]), (4, ["m2"]), (8, ["m2", "m3"])])
def test_a_host_that_is_worse_off_stops_the_run_and_the_next_one_until_it_is_forced(
    monkeypatch: pytest.MonkeyPatch, delay: int, upgraded: list[str]
) -> None:
    site = Site(monkeypatch, {})
    site.is_ailing = lambda name: site.age(name) >= delay
    for advice in ("stopped at new problems", f"hosts that run {NEW.version} have problems"):
        with pytest.raises(FailedPrecondition, match=rf"{advice}.*--rollback.*\n  node m2 had to restart a loop"):
            site.upgrade()
        assert (site.upgraded, site.spec) == (upgraded, HELD)
    site.upgrade(force=True)
    assert site.upgraded == ["m2", "m3", "m1", "w1"]


def test_the_last_host_is_watched_too(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {})
    site.is_ailing = lambda name: name == "w1" and site.age(name) >= 2
    with pytest.raises(FailedPrecondition, match="node w1 had to restart"):
        site.upgrade()


def test_a_problem_that_passes_only_delays_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {})
    site.is_ailing = lambda name: name == "m3" and 1 <= site.age(name) <= RECOVERED_AFTER + 1
    site.upgrade()
    assert site.switched_at["m1"] - site.switched_at["m3"] > RECOVERED_AFTER


def test_a_problem_from_before_is_tolerated_only_on_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {})
    site.is_ailing = lambda name: name == "m2" or (name == "m1" and site.age(name) >= 0)
    with pytest.raises(FailedPrecondition, match=r"--force\n  node m1 had to restart a loop$"):
        site.upgrade(force=True)
    assert site.upgraded == ["m2", "m3", "m1"]


def test_an_election_while_a_host_is_watched_does_not_stop_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, {})

    def is_ailing(_: str) -> bool:
        if 0 <= site.age("m1") < 3:
            raise Unavailable("no leader")
        return False

    site.is_ailing = is_ailing
    site.upgrade()
    assert site.upgraded == ["m2", "m3", "m1", "w1"]


def test_no_problem_stops_the_way_back() -> None:
    assert not plan_rollback(*state(NAMES, upgraded=["m2"]), parallelism=1, force=False).tolerated


@pytest.mark.parametrize(
    "text", ["", "\n\n", '2.0+py311.ab\n\n{"node_id": "n1"}\nError', '\n\n\n{"swarm": null, "nodes": []}']
)
def test_a_host_whose_swarmd_is_down_has_no_running_version(text: str) -> None:
    seen = host.parse_host(text)
    assert (seen.daemon, seen.manager) == ("", "")
    assert (seen.node_id, seen.packaged) == (("n1", "2.0+ab") if "n1" in text else ("", ""))
