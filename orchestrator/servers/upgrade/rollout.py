"""Finds the server of each node, and carries out a plan: one batch at a time, until a host does not return or is
worse off than before."""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Protocol

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError, Unavailable
from swarm.basics.names import some_of
from swarm.concurrency.supervision import RECOVERED_AFTER
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.servers.hosts import require_node
from orchestrator.servers.installation import layout
from orchestrator.servers.remote import Server, connected, each, fail
from orchestrator.servers.upgrade import host, settings
from orchestrator.servers.upgrade.plan import (
    AFTER_NEW_PROBLEMS,
    InspectedHost,
    ListedSwarm,
    Problem,
    UpgradePlan,
    UpgradeStep,
    check_quorum,
    error_with,
    is_same,
    new_problems,
)

POLL_INTERVAL = 0.5  # seconds
WATCH_INTERVAL = 1.0  # seconds between two looks at the problems
WATCH_PERIOD = 5.0  # seconds for which a host that is back must have no new problem
RECOVERY_TIME = RECOVERED_AFTER + 2 * WATCH_PERIOD  # a loop that has failed only once stays a problem for a while

_STOPPED = f"""Stopped, because a host did not return; later hosts are unchanged. `journalctl -u swarmd` there may say why.
Then run the same command again, or `swarmctl swarm upgrade --rollback`. If no manager answers, this takes one host back:
`{layout.PACKAGED}/bin/swarmctl system install --use DIRECTORY`, with the old version's directory ({layout.PREVIOUS})."""


class UpgradeManagers(Protocol):
    """What an upgrade needs from the managers. All methods raise SwarmError."""

    def read(self) -> ListedSwarm: ...

    def problems(self) -> list[Problem]: ...

    def change(self, edit: Callable[[ClusterSpec], None]) -> None: ...


@dataclass(frozen=True)
class Reached:
    """The servers that were reached, and what was found on them, by node id."""

    servers: Mapping[str, Server]
    hosts: Mapping[str, InspectedHost]


@contextmanager
def reach(
    swarm: ListedSwarm, given: Sequence[str], assumed: Mapping[str, str], *, force: bool, only: Collection[str] = ()
) -> Iterator[Reached]:
    """Logs in to the `given` destinations, and to the `assumed` one of every other node. `only` limits the nodes, by id.

    A given destination must prove which node it is, because the host of a manager gets the unlock key.
    Raises an error that names each server that fails. With `force`, assumed servers that fail are left out."""
    names = {node.id: node.name for node in swarm.nodes}
    nodes = [node for node in swarm.nodes if not only or node.id in only]
    servers: dict[str, Server] = {}
    hosts: dict[str, InspectedHost] = {}

    def look(server: Server) -> InspectedHost:
        seen = host.read_host(server)
        if seen.node_id in names and assumed.get(seen.node_id) != server.name:
            require_node(server, seen.node_id, swarm.ca_pem)
        return seen

    with ExitStack() as stack:

        def connect(expected: Mapping[Server, str]) -> dict[Server, SwarmError]:
            failures = stack.enter_context(connected(list(expected)))
            found, failed = each([server for server in expected if server not in failures], look)
            for server, seen in found.items():
                if seen.node_id not in names or expected[server] not in ("", seen.node_id):
                    wanted = f"the node {names[expected[server]]}" if expected[server] else "a node of this swarm"
                    failed[server] = FailedPrecondition(f"this host is not {wanted}")
                elif only and seen.node_id not in only:
                    failed[server] = FailedPrecondition(
                        f"this host is the node {names[seen.node_id]}; name that node too, or leave this --ssh out"
                    )
                else:
                    servers[seen.node_id], hosts[seen.node_id] = server, seen
            return failures | failed

        fail(connect({Server(name): "" for name in given}), "nothing was changed, because of these hosts of --ssh:")
        failures = connect({Server(assumed[node.id]): node.id for node in nodes if node.id not in servers})
        if not (force and servers):
            advice = "name the right destinations with --ssh [USER@]HOST, or leave these hosts out with --force"
            if down := [node.name for node in nodes if not node.is_up and node.id not in servers]:
                advice = f"start {some_of(down)}, {advice}"
            fail(failures, f"nothing was changed; {advice}:")
        yield Reached(servers, hosts)


@dataclass(frozen=True)
class Rollout:
    """Changes the version of hosts, batch by batch.

    `switch` restarts one host in the version of its step. `say` shows a text about a node."""

    managers: UpgradeManagers
    servers: Mapping[str, Server]  # by node id
    switch: Callable[[Server, UpgradeStep], None]
    say: Callable[[str, str], None]
    unlock_key: str
    timeout: float  # seconds for a restarted host to return
    force: bool
    now: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep

    def run(self, plan: UpgradePlan, version: str) -> None:
        """Carries out the plan.

        `version` is that of the upgrade, also on the way back. Raises SwarmError at the first batch that fails."""
        try:
            if plan.batches:
                self.managers.change(lambda spec: settings.begin(spec, version))
            switched: list[str] = []
            for batch in plan.batches:
                self._run_batch(batch)
                switched += (step.node.name for step in batch)
                if plan.tolerated:
                    self._watch(plan, switched)
        except BaseException:
            with suppress(SwarmError):  # the label stays, so `status` shows it and the next command restores it
                self.managers.change(settings.restore_heartbeat)
            raise
        self.managers.change(settings.restore_heartbeat if plan.holds_level else settings.end)

    def _run_batch(self, batch: Sequence[UpgradeStep]) -> None:
        if batch[0].node.is_manager and not self.force:  # another one may have failed since the plan was made
            check_quorum(self.managers.read(), batch[0].node)
        steps = {self.servers[step.node.id]: step for step in batch}
        _, failures = each(list(steps), lambda server: self._restart(server, steps[server]), parallel=len(steps))
        fail(failures, _STOPPED)

    def _watch(self, plan: UpgradePlan, switched: Sequence[str]) -> None:
        """Returns when the switched nodes have had no new problem for a while. Raises SwarmError if one lasts."""
        deadline, quiet_from, told = self.now() + RECOVERY_TIME, self.now(), set[str]()
        while True:
            try:
                found = new_problems(plan, switched, self.managers.problems())
            except Unavailable as error:  # an election may follow a restart
                found = [Problem(str(error))]
            if not found and self.now() - quiet_from >= WATCH_PERIOD:
                return
            if found and self.now() >= deadline:
                raise error_with(f"stopped at new problems, and later hosts are unchanged; {AFTER_NEW_PROBLEMS}", found)
            if found:
                quiet_from = self.now()
            for name in {one.node for one in found if one.node} - told:
                self.say(name, "has a new problem; waiting to see whether it lasts…")
                told.add(name)
            self.sleep(WATCH_INTERVAL)

    def _restart(self, server: Server, step: UpgradeStep) -> None:
        name = step.node.name
        self.say(name, f"switching to {step.version}…")
        self.switch(server, step)
        self.say(name, "waiting until it is back…")
        deadline = self.now() + self.timeout
        while missing := self._missing(server, step):
            if self.now() >= deadline:
                raise DeadlineExceeded(f"{name} did not return within {self.timeout:g} s: {missing}")
            self.sleep(POLL_INTERVAL)
        self.say(name, f"runs {step.version}")

    def _missing(self, server: Server, step: UpgradeStep) -> str:
        """Why the host does not count as back yet, or "". Unlocks its manager."""
        try:
            if step.node.is_manager and self.unlock_key:
                host.unlock(server, self.unlock_key)
            seen = host.read_host(server)
            if not is_same(seen.daemon, step.version):
                return f"its swarmd runs {seen.daemon}" if seen.daemon else "its swarmd does not answer"
            if step.node.is_manager and not is_same(seen.manager, step.version):
                return f"its manager runs {seen.manager}" if seen.manager else "its manager is down or knows no leader"
            if others := [each for each in seen.running if not is_same(each, step.version)]:
                return f"its swarmd or manager still runs {min(others)}"
            is_back = any(
                seen.runs(step.version, node) for node in self.managers.read().nodes if node.id == step.node.id
            )
        except SwarmError as error:
            return str(error)
        return "" if is_back else "its swarmd runs, but has not reached the managers"
