"""Carrying out a plan, with a swarm in memory. tests/cluster/servers/test_upgrade.py uses real servers."""

from collections.abc import Callable

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.servers.remote import Server
from orchestrator.servers.upgrade import host, settings
from orchestrator.servers.upgrade.plan import ListedSwarm, UpgradeStep, plan_upgrade
from orchestrator.servers.upgrade.rollout import Rollout
from tests.unit.orchestrator.servers.upgrade.swarms import NEW, state

NAMES = "m1 m2 m3 w1"
HELD = ClusterSpec(labels={"swarm.upgrade": NEW.version})


class Site:
    """`fails` says which host goes down when another one is switched."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, fails: dict[str, str]) -> None:
        self.spec, self.fails, self.time = ClusterSpec(), fails, 0.0
        self.upgraded: list[str] = []
        self.down: list[str] = []
        monkeypatch.setattr(
            host, "read_host", lambda server: state(NAMES, upgraded=self.upgraded, down=self.down)[1][server.name]
        )

    def read(self) -> ListedSwarm:
        return state(NAMES, upgraded=self.upgraded, down=self.down)[0]

    def change(self, edit: Callable[[ClusterSpec], None]) -> None:
        edit(self.spec)

    def switch(self, server: Server, _: UpgradeStep) -> None:
        assert self.spec.heartbeat_period.seconds == settings.HEARTBEAT and "swarm.upgrade" in self.spec.labels
        self.upgraded.append(server.name)
        self.down.append(self.fails.get(server.name, ""))

    def sleep(self, seconds: float) -> None:
        self.time += seconds

    def upgrade(self) -> None:
        servers = {name: Server(name) for name in NAMES.split()}
        rollout = Rollout(self, servers, self.switch, lambda *_: None, "", 60, False, lambda: self.time, self.sleep)
        rollout.run(plan_upgrade(*state(NAMES), NEW.version, (), parallelism=1, force=False), NEW.version)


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


@pytest.mark.parametrize(
    "text", ["", "\n\n", '2.0+py311.ab\n\n{"node_id": "n1"}\nError', '\n\n\n{"swarm": null, "nodes": []}']
)
def test_a_host_whose_swarmd_is_down_has_no_running_version(text: str) -> None:
    seen = host.parse_host(text)
    assert (seen.daemon, seen.manager) == ("", "")
    assert (seen.node_id, seen.packaged) == (("n1", "2.0+ab") if "n1" in text else ("", ""))
