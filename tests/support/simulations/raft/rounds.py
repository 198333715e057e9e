"""Managers that leave the log and return: rounds of `node promote` and `node demote`, with cables that are pulled meanwhile.

`world` adds each member once, under a new name, and lets all messages through. Here:

* A link is a stream, as in `transport` and `service`: requests need our own stream, answers the peer's.
* Nodes have roles. The leader removes members that are to be workers (`manager.roles`). Then the node's agent stops the
  manager and deletes its files (`agent.node.role`), unless it is cut off, hangs, or the node is promoted again before that.
* A run is a list of operations, such as `operations.draw` makes.

Besides the rules of `world`: if a majority of the current configuration is connected, it has a leader within FOUND seconds
and commits writes, whatever else is cut off. When everything is connected, each node that is to be a manager votes.
"""

from typing import Any

from swarm.basics.errors import SwarmError
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Committed, Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.engine import RaftRole
from orchestrator.core.raft.proposals import Proposal
from orchestrator.core.raft.status import connected_and_responding_ids
from tests.support.linearizability import violations
from tests.support.simulations.raft.hosts import Host, Promises
from tests.support.simulations.raft.network import Network, VirtualLinks
from tests.support.simulations.raft.virtual_disk import VirtualDirectory
from tests.support.simulations.raft.world import Options, World

FOUND = 6.0  # seconds in which a connected majority finds a leader and commits
JOINED = 20.0  # seconds in which every manager gets its vote when all are connected
LEADERLESS = 1.5  # as `manager.joining.LEADERLESS_TIMEOUT`, whose elections are slower
STARTED = 1000  # steps in which every founder is named with its log
LOOK = 7  # steps between two looks of the agents and of the leader at the roles

Size = tuple[int, int]  # managers, workers
Operation = tuple[str, str, int]  # kind, member (or several: m1+m2), steps to wait afterwards


class Streams(Network):
    """Links that behave as `transport` and `service` do."""

    def has_stream(self, source: str, target: str, *, answer: bool) -> bool:
        return ((target, source) if answer else (source, target)) in self.up

    def accepts(self, source: str, target: str) -> bool:
        wanted = self._world.hosts[source].links.peers.get(target)
        try:
            self._world.hosts[target].links.check_caller(source, wanted.log_id if wanted is not None else "")
        except SwarmError:
            self._world.counts["call refused"] += 1
            return False
        return True

    def hang_up(self, source: str, target: str) -> None:
        """The peer's `close_session` hears of it."""
        if (source, target) in self.up and not self._is_cut(source, target):
            host = self._world.hosts.get(target)
            if host is not None and host.core is not None:
                host.links.post(host.core.peer_disconnected, source)
        super().hang_up(source, target)


class Node(Host):
    """A host with an agent that starts and stops its manager."""

    def __init__(self, world: World, name: str, founders: tuple[str, ...]) -> None:
        super().__init__(world, name, founders)
        self.wanted = True  # `spec.desired_role` is manager
        self.is_manager = True  # `role`: what the leader makes of its certificate
        self.hangs = False
        self.room = ""  # members in the same room reach each other
        self.agent_acts = 0.0
        self.joins = 0.0
        self.led_until = 0.0

    @property
    def member(self) -> Member:
        """As the log should name it."""
        return Member(self.name, f"{self.name}:1", self.links.log_id)

    def restart(self) -> None:
        if self.is_manager or self.wanted:
            super().restart()

    def stop_and_wipe(self) -> None:
        """Stops the manager. Its log, its term and its vote are lost."""
        world = self.world
        self.core, self.spent, self._held = None, 0.0, None
        self.links = VirtualLinks(world, self.name)
        for other in sorted(world.hosts):
            world.network.up.discard((self.name, other))
            world.network.reset(other, self.name)
        self.disk = VirtualDirectory(world.rng)
        self.disk.met, self.disk.spend = world.counts, self._disk_worked
        self.promises, self.founders = Promises(), ()


class Rounds(World):
    """See the module's description."""

    hosts: dict[str, Node]  # type: ignore[assignment]

    def __init__(self, seed: int, members: int, workers: int = 0) -> None:
        super().__init__(
            seed,
            Options(
                members=members, rough_links=False, rude_callers=False, hostile_bytes=False, host=Node, network=Streams
            ),
        )
        self._steps = 0
        self._read_up_to = 0
        self.current = membership.initial_configuration(Member(name, f"{name}:1") for name in sorted(self.hosts))
        self._current_index = 0
        self._changing_until = 0.0
        for number in range(members, members + workers):
            host = self.hosts[f"m{number}"] = Node(self, f"m{number}", ())
            host.wanted = host.is_manager = False

    def begin(self) -> None:
        """Runs until the configuration names every founder with its log."""
        while not all(member.log_id for member in self.current.members):
            self.go()
            self._read_committed()
            if self._steps > STARTED:
                self.violated(f"the founders do not get their log ids: {self.current}")

    # ---- what is so

    def ready_leader(self, near: str | None = None) -> Node | None:
        """The newest leader that serves. `near`: among those that this member reaches."""
        running = [host for host in self.hosts.values() if host.core is not None and host.paused_until <= self.now]
        found = [host for host in running if host.core._is_ready_leader()]
        if near is not None:
            found = [host for host in found if host.room == self.hosts[near].room]
        return max(found, key=lambda host: host.core.term, default=None)

    def _read_committed(self) -> None:
        """Finds the newest committed configuration."""
        committed = self.rules._committed
        while self._read_up_to + 1 in committed or self._read_up_to + 1 < min(committed, default=0):
            self._read_up_to += 1
            if self._read_up_to in committed:
                found = membership.decode(committed[self._read_up_to][1])
                if found is not None:
                    self.current, self._current_index = found, self._read_up_to

    def quorum(self) -> set[str]:
        """The running members of a room that are a majority of the current configuration, and of each newer one that they
        hold. Empty if there is no such room."""
        self._read_committed()
        for room in sorted({host.room for host in self.hosts.values()}):
            alive = {name for name, host in self.hosts.items() if host.room == room and host.core is not None}
            held = [self.hosts[name].core.history for name in sorted(alive)]
            newer = [history.current for history in held if history.current_index > self._current_index]
            if all(self._has_majority(alive, configuration) for configuration in [self.current, *newer]):
                return alive
        return set()

    def _has_majority(self, alive: set[str], configuration: pb.RaftConfiguration) -> bool:
        voters = membership.voters(configuration)
        theirs = {name for name in alive & voters if self._is_named(configuration, name)}
        return 2 * len(theirs) > len(voters)

    def _is_named(self, configuration: pb.RaftConfiguration, name: str) -> bool:
        return membership.has_member(configuration, name, self.hosts[name].links.log_id)

    # ---- what is done

    def perform(self, operation: Operation) -> None:
        kind, names, steps = operation
        name = names.partition("+")[0]
        host = self.hosts[name]
        self.note(f"{kind} {names}")
        self.counts[kind] += 1
        match kind:
            case "demote":
                host.wanted = False
            case "promote":
                host.wanted = True
            case "unplug" | "plug in" | "room b":
                for each in names.split("+"):
                    self._move(self.hosts[each], {"unplug": f"alone {each}", "plug in": "", "room b": "b"}[kind])
            case "kill" if host.core is not None:
                host.crashed()
            case "freeze":
                host.paused_until = float("inf")
            case "thaw":
                host.paused_until = 0.0
            case "lose files" if host.core is not None:
                host.stop_and_wipe()
                host.start()
            case "lead":
                leader = self.ready_leader()
                if leader is not None and leader is not host:
                    leader.links.post(leader.core.transfer_leadership, name, 0.5, lambda _: None)
            case "hang":
                host.hangs = True
            case "write":
                leader = self.ready_leader()
                for _ in range(40 if leader is not None else 0):
                    self.clients.write(leader)  # type: ignore[arg-type]
        for _ in range(steps):
            self.go()

    def _move(self, host: Node, room: str) -> None:
        host.room = room
        for other in self.hosts.values():
            if other is host:
                continue
            if other.room == room:
                self.network.heal(host.name, other.name)
            else:
                self.network.cut(host.name, other.name, both=True)

    def go(self) -> None:
        self.step(faults=False)
        self._steps += 1
        if self._steps % LOOK == 0:
            leader = self.ready_leader()
            if leader is not None:
                self._keep_roles(leader)
            for name in sorted(self.hosts):
                self._keep_manager(self.hosts[name])
                self._stay_member(self.hosts[name])

    def _keep_roles(self, leader: Node) -> None:
        """As `manager.roles.RoleKeeper`."""
        if self.now < self._changing_until:
            return
        inside = {m.node_id for m in leader.core.history.current.members}
        for name in sorted(self.hosts):
            host = self.hosts[name]
            if host.wanted and host.is_manager:
                continue
            if name in inside:
                if host is leader:
                    leader.links.post(leader.core.transfer_leadership, None, 0.5, lambda _: None)
                    self._changing_until = self.now + 0.6
                else:
                    self._remove(leader, name)
                return
            if not host.wanted:
                host.is_manager = False

    def _remove(self, leader: Node, name: str) -> None:
        core = leader.core
        self._change(leader, lambda now: membership.without_member(now, name, connected_and_responding_ids(core)))

    def _change(self, leader: Node, change: Any) -> None:
        self._changing_until = self.now + 2.0

        def answer(outcome: Any) -> None:
            self._changing_until = 0.0 if isinstance(outcome, Committed) else self.now + 0.3
            self.counts[f"change: {type(outcome).__name__}"] += 1

        proposal = Proposal(b"", self.now + 5, answer)
        leader.links.post(leader.core.change_configuration, change, proposal)

    def _keep_manager(self, host: Node) -> None:
        """As `agent.node.role.NodeRole`."""
        if self.ready_leader(host.name) is None:
            host.agent_acts = 0.0
        elif not host.is_manager and not host.hangs:
            if not host.agent_acts:
                host.agent_acts = self.now + self.rng.choice((0.1, 0.3, 1.0))
            elif self.now >= host.agent_acts:
                host.agent_acts = 0.0
                if host.wanted:  # it gets a manager's certificate: a manager that still runs keeps its old files
                    self.counts["promoted before its manager stopped" if host.core else "manager begins anew"] += 1
                    host.is_manager = True
                    if host.core is None:
                        host.start()
                        host.joins = self.now + self.rng.choice((0.0, 0.3, 1.0))  # it is slow to ask
                elif host.core is not None:
                    self.counts["manager stopped and its files deleted"] += 1
                    host.stop_and_wipe()

    def _stay_member(self, host: Node) -> None:
        """As `manager.process.Manager`, and `RaftNode.add_member` on the leader."""
        if host.core is None or not host.is_manager:
            return
        if host.core.leader_node is not None:
            host.led_until = self.now
        known = [Member(m.node_id, m.address, m.log_id) for m in host.core.history.current.members]
        leader = self.ready_leader(host.name)
        if leader is None or self.now < host.joins:
            return
        if host.member in known and self.now - host.led_until <= LEADERLESS:
            return
        host.joins = self.now + 1.0
        present = membership.member(leader.core.history.current, host.name)
        if present is not None and not self._is_named(leader.core.history.current, host.name):
            self._remove(leader, host.name)
        else:
            me = host.member
            self._change(leader, lambda now: membership.with_learner(now, me))

    # ---- what must be

    def conclude(self) -> None:
        self._connected_majority_works()
        for host in self.hosts.values():
            host.hangs, host.paused_until = False, 0.0
            self._move(host, "")
        self._everybody_votes()
        self.rules.judge()
        self._no_leader_is_deposed()
        for sentence in violations(self.history):
            self.violated(sentence)

    def _connected_majority_works(self) -> None:
        before, since = len(self.rules.acknowledged), self.now
        together: set[str] = set()
        while self.now - since < FOUND:
            now_together = self.quorum()
            if not now_together:
                return
            if now_together != together:
                together, since, before = now_together, self.now, len(self.rules.acknowledged)
            self.go()
            if len(self.rules.acknowledged) > before + 3:
                self.counts["a connected majority works"] += 1
                return
        self.violated(f"no leader: {sorted(together)} are connected and nothing commits. {self._known()}")

    def _known(self) -> str:
        """What each member knows."""
        details = [f"voters: {sorted(membership.voters(self.current))}"]
        for name, host in sorted(self.hosts.items()):
            core = host.core
            if core is None:
                details.append(f"{name} does not run")
                continue
            details.append(
                f"{name} is {core.role.name.lower()} of term {core.term}, has entries {core.base_index}-{core.last_index}, "
                f"commit {core.commit_index}, voters {','.join(sorted(membership.voters(core.history.current)))}"
            )
        return "; ".join(details)

    def _everybody_votes(self) -> None:
        end = self.now + JOINED
        while self.now < end:
            self.go()
            if self._is_healthy():
                return
        self.violated(f"not all managers are members after everything healed. {self._known()}")

    def _is_healthy(self) -> bool:
        self._read_committed()
        leader = self.ready_leader()
        wanted = {name for name, host in self.hosts.items() if host.wanted}
        if leader is None or wanted != membership.voters(self.current):
            return False
        if any((host.core is not None) != host.wanted for host in self.hosts.values()):
            return False
        return all(
            self._is_named(self.current, name)
            and self.hosts[name].core.applied_index() == leader.core.commit_index == leader.core.last_index
            for name in wanted
        )

    def _no_leader_is_deposed(self) -> None:
        leader = self.ready_leader()
        assert leader is not None
        term = leader.core.term
        for _ in range(60):
            self.go()
        if leader.core.role is not RaftRole.LEADER or leader.core.term != term:
            self.violated(f"{leader.name} was deposed although all is well")
