"""Reboots hosts in turn. The next one waits until the swarm has all that it had before.

It drains nothing: a host that shuts down has its tasks replaced by itself. So an interruption leaves nothing to undo.
Only the tasks with a long grace period leave before the shutdown (`finishing`).
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.basics.names import some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNKNOWN
from swarm.v1.overview_pb2 import Forecast, Maintenance, Shortage

from orchestrator.servers.maintenance import boots
from orchestrator.servers.maintenance.boots import Boot
from orchestrator.servers.maintenance.finishing import Finishing
from orchestrator.servers.maintenance.shortages import new_shortages
from orchestrator.servers.maintenance.waiting import SETTLE_TIME, Waiter
from orchestrator.servers.remote import Server
from orchestrator.servers.upgrade import host
from orchestrator.servers.upgrade.plan import ListedNode


def in_order(nodes: Sequence[ListedNode], found: Mapping[str, Boot], *, if_required: bool) -> list[ListedNode]:
    """The nodes to reboot, in their order.

    Hosts that an interrupted command has rebooted come first, to wait for them. The leader is last."""
    wanted = {id_ for id_, boot in found.items() if boot.is_required or boot.is_fresh or not if_required}
    chosen = [node for node in nodes if node.id in wanted]
    return sorted(chosen, key=lambda node: (not is_done(found[node.id]), node.is_up, node.is_leader, node.name))


def is_done(boot: Boot) -> bool:
    return boot.is_fresh and not boot.is_required


def _having(forecast: Forecast, *outcomes: str) -> list[str]:
    effects = [each for each in forecast.effects if each.ready_before or each.type == "domain"]
    return sorted(each.name for each in effects if each.outcome in outcomes)


def down_with(forecast: Forecast) -> list[str]:
    """The services and domains that are down for more than a moment."""
    return _having(forecast, NEEDS_PERSON, LOSES_DATA)


def downtime(forecast: Forecast) -> Iterator[str]:
    """The last copy of a shutdown saves what a dead host would lose."""
    for text, outcomes in (
        ("Down until it is back", [NEEDS_PERSON]),
        ("Down until it is back or a copy takes over", [LOSES_DATA]),
        ("May be interrupted", [RETURNS, UNKNOWN]),
    ):
        if names := _having(forecast, *outcomes):
            yield f"{text}: {', '.join(names)}"
    if not forecast.keeps_quorum:
        yield "The managers have no quorum meanwhile"


@dataclass(frozen=True)
class Reboots:
    """Reboots hosts one at a time. The mappings and functions take a node's id."""

    servers: Mapping[str, Server]
    found: Mapping[str, Boot]  # at the start
    state: Callable[[str], Maintenance]
    forecast: Callable[[str], Forecast]
    accepted: Collection[str]  # the services and domains whose downtime the user has seen
    finishing: Finishing
    waiter: Waiter
    unlock_key: str = ""
    force: bool = False

    def run(self, nodes: Sequence[ListedNode]) -> None:
        """Reboots the hosts one after another. Raises SwarmError at the first host that may not stop or does not return."""
        for node in nodes:
            was_up, has_rebooted = self.state(node.id).is_up, is_done(self.found[node.id])
            if not has_rebooted and not self.force:
                self.waiter.until_done(node.name, partial(self._hold, node))
            tolerated = list(self.state(node.id).shortages)
            if (has_rebooted or not was_up) and not self.force:  # an interrupted command may be their cause
                tolerated = [each for each in tolerated if not each.involves_node]
            if not has_rebooted:
                self._reboot(node)
            self.waiter.until_done(node.name, partial(self._missing, node, tolerated), SETTLE_TIME)
            self.waiter.say(node.name, "Is back")
        for node in nodes:
            boots.forget(self.servers[node.id])

    def _reboot(self, node: ListedNode) -> None:
        try:
            if self._booting(node):  # or it has rebooted during the wait
                boots.reboot(self.servers[node.id])
        except FailedPrecondition as error:
            raise FailedPrecondition(f"{node.name} does not reboot, so later hosts are unchanged: {error}") from error
        self.waiter.until_done(node.name, partial(self._booting, node))

    def _hold(self, node: ListedNode) -> str:
        state = self.state(node.id)
        holds = list(state.holds)
        if not holds and (more := sorted(set(down_with(self.forecast(node.id))) - set(self.accepted))):
            holds = [f"{some_of(more)} would be down too"]
        hold = holds[0] if holds else self.finishing.advance(state.slow_tasks)
        return f"Waiting: {hold} (--force does not wait)" if hold else ""

    def _booting(self, node: ListedNode) -> str:
        try:
            has_booted = boots.read_boot(self.servers[node.id]).id != self.found[node.id].id
        except Unavailable:
            has_booted = False
        except FailedPrecondition as error:  # a host refuses logins while it shuts down or boots
            return f"Rebooting: {error}"
        return "" if has_booted else "Rebooting"

    def _missing(self, node: ListedNode, tolerated: Sequence[Shortage]) -> str:
        server = self.servers[node.id]
        if node.is_manager and self.unlock_key:
            host.unlock(server, self.unlock_key)
        seen = host.read_host(server)
        if not seen.daemon or (node.is_manager and not seen.manager):
            return f"Waiting: its {'manager' if seen.daemon else 'swarmd'} is not up"
        state = self.state(node.id)
        if not state.is_up or (node.is_manager and node.id not in state.voters):
            return "Waiting: it has not reached the managers"
        return next((f"Waiting: {each}" for each in new_shortages(tolerated, state.shortages)), "")
