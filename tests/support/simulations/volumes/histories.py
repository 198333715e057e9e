"""Draws histories of commands and failures, and follows the advice of `status` as an operator would."""

import re
from contextlib import suppress
from types import SimpleNamespace

from swarm.basics.errors import FailedPrecondition, InUse, NotFound, SwarmError
from swarm.rules import volume_versions
from swarm.v1.control_pb2 import MoveServiceRequest, PromoteVolumeRequest
from swarm.v1.types_pb2 import AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN, NODE_STATE_DOWN

from orchestrator.api.nodes import changes as nodes
from orchestrator.api.volumes import moves, promotion
from orchestrator.api.volumes.checks import check_dispensable
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import kinds
from orchestrator.core.volumes.removal import check_volume_unused
from orchestrator.core.volumes.usage import service_names_by_volume
from tests.support.simulations.volumes.hosts import Disk
from tests.support.simulations.volumes.world import VolumeWorld

COMMAND = re.compile(r"swarmctl (volume promote|volume restore --at|volume rm|service move) ((?:(?!\. )[^,;(<])*)")
SETUPS = (
    {"data": set()},
    {"data": {"copies"}},
    {"data": {"copies", "failover"}},
    {"data": {"backups"}},
    {"data": {"copies", "failover", "backups"}},
    {"data": {"copies", "failover"}, "logs": set()},
    {"data": {"copies"}, "logs": {"copies"}},
    {"data": set(), "logs": set()},
)


class Operator:
    def __init__(self, world: VolumeWorld) -> None:
        self.world, self.rng = world, world.rng
        self.saved = [world.save()]

    def _any(self, node_ids):
        return self.rng.choice(sorted(node_ids) or [None])

    def _target(self):
        """Mostly a node with contents, because failures matter there. The manager n1 always stays."""
        world = self.world
        up = set(world.up()) - {"n1"}
        having = {id_ for id_ in up if world.hosts[id_].disk.volumes or world.hosts[id_].disk.copies}
        return self._any(self.rng.choice((up, having or up, up & set(world.containers().values()) or up)))

    def _commit(self, changes, author="api"):
        if changes:
            assert not self.world.commit(author, changes).error_kind

    # ------------------------------------------------------------------------------------------------------ commands

    def move(self, node=None):
        world = self.world
        request = MoveServiceRequest(reference="db", node=node or self._any(world.up()))
        with suppress(FailedPrecondition, NotFound):
            self._commit(moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])

    def drain(self):
        if node_id := self._target():
            self.world.set_availability(node_id, AVAILABILITY_DRAIN)
            self.world.run(self.rng.choice((1, 40)))
            self.world.set_availability(node_id, AVAILABILITY_ACTIVE)

    def redeploy(self):
        world = self.world
        if world.db is not None:
            world.remove_service(world.db.id)
        world.run(self.rng.choice((0, 0, 30)))
        world.deploy()

    def update(self):
        if self.world.db is not None:
            self.world.update_service(self.world.db.id, lambda spec: spec.task.container.env.append("A=1"))

    def remove_node(self):
        world = self.world
        down = (node.id for node in world.snapshot.nodes if node.status.state == NODE_STATE_DOWN)
        if node_id := self._any(set(down) - set(world.up()) - {"n1"}):
            self._remove_node(node_id)

    def _remove_node(self, node_id):
        """The operator gives up what only this node has. Older contents still must not be used without asking."""
        world, node = self.world, self.world.snapshot.nodes[node_id]
        for name in world.names:
            volume = world.snapshot.table(kinds.VOLUME).by_name(name)
            rest = world.needed(name, but=node_id)
            if not rest or (volume is not None and volume.copies):
                if world.known.get((node_id, name), frozenset()) - rest or node_id in world.containers().values():
                    world.give_up(name, but=rest)
            else:
                world.known["removed", name] = world.known.get((node_id, name), frozenset())
        status = SimpleNamespace(members=())
        self._commit(nodes.remove_node(world.snapshot, node, status, world.now, force=True))
        if node_id in world.agents:
            world.expel(node_id)

    def remove_leftover(self):
        """Tries `volume rm --node` on any node. The managers must refuse if that would destroy what the service needs."""
        world, name, node_id = self.world, self.rng.choice(self.world.names), self._target()
        if node_id and world.db is not None and not world.agents[node_id].running:
            with suppress(InUse):
                check_volume_unused(world.snapshot, world.snapshot.nodes[node_id], name)
                check_dispensable(world.snapshot, world.snapshot.nodes[node_id], name)
                kept = world.hosts[node_id].disk.copies.get(name, (None, frozenset()))[1]
                lost = (world.files(node_id, name) & world.needed(name)) - world.needed(name, but=node_id) - kept
                is_chosen = any(
                    finding.severity == "critical" and finding.kind != "down" for finding in world.findings()
                )
                assert not lost or is_chosen, f"volume rm destroys the only {name} with {len(lost)} writes"
                world.given_up[name] |= lost
                if name in world.hosts[node_id].disk.volumes:
                    world.hosts[node_id].remove(name)
                world.report_volumes(node_id)

    def stop_and_prune(self):
        world = self.world
        if world.db is not None:
            world.set_stopped(world.db.id, True)
            world.run(15)
            assert service_names_by_volume(world.snapshot).keys() >= set(world.names), "a prune would remove the volume"
            self.remove_leftover()
            world.set_stopped(world.db.id, False)

    def save_snapshot(self):
        self.saved.append(self.world.save())

    # ------------------------------------------------------------------------------------------------------ failures

    def partition(self):
        if node_id := self._target():
            self.world.cut(node_id)

    def power_cut(self):
        if node_id := self._target():
            self.world.crash(node_id)
            host = self.world.hosts[node_id]
            host.restart()
        return node_id

    def take_image(self):
        if node_id := self._target():
            self.world.hosts[node_id].take_image()

    def older_disk(self, *, lost=False):
        if node_id := self.power_cut():
            host = self.world.hosts[node_id]
            host.boot_from(Disk() if lost else host.image)
            self.world.run(self.rng.choice((1, 10)))
            self.world.heal(node_id)

    def lose_disk(self):
        self.older_disk(lost=True)

    def restore_snapshot(self):
        self.world.restore(self.rng.choice(self.saved[-2:]))

    def come_back(self):
        world = self.world
        if node_id := self._any(world.hosts.keys() - set(world.up())):
            world.heal(node_id) if node_id in world.agents else world.join(node_id)

    # -------------------------------------------------------------------------------------------------------- advice

    def follow_advice(self, *, first=False) -> bool:
        """Runs one of the commands that `status` offers. Returns whether there was one, and whether it was accepted."""
        problems = [finding for finding in self.world.findings() if not finding.note]
        offered = [found for finding in problems for found in COMMAND.findall(finding.advice)]
        for command, words in offered if first else self.rng.sample(offered, len(offered)):
            with suppress(SwarmError):
                self._run(command, words.split())
                return True
        return False

    def _run(self, command, words):
        world, name = self.world, words[-1]
        node = words[words.index("--node") + 1] if "--node" in words else ""
        if "NODE" in words:
            node = self._any(set(world.containers().values()) or self._free_nodes(name))
        if command == "service move":
            request = MoveServiceRequest(reference="db", node=node or words[-1])
            self._commit(moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])
        elif command == "volume rm":
            world.hosts[find_node(world.snapshot, node).id].remove(name)
        else:
            is_restore = command != "volume promote"
            empty = "--empty" in words or (is_restore and name not in world.hosts[node].disk.copies)
            request = PromoteVolumeRequest(reference=name, node=node, empty=empty, own="--own" in words)
            self._commit(promotion.promote(world.snapshot, request, world.now, ids=world.new_id), "operator")
            if is_restore:
                self._restore_backup(name, node)

    def _free_nodes(self, name):
        world = self.world
        primaries = {volume.home.node_id for volume in world.declared() if volume.spec.name != name} & set(world.up())
        free = {id_ for id_ in world.up() if name not in world.hosts[id_].disk.copies}
        return primaries & free or free or world.up()

    def _restore_backup(self, name, node_id):
        world, host = self.world, self.world.hosts[node_id]
        world.set_stopped(world.db.id, True)
        world.run(45)
        volume = world.snapshot.table(kinds.VOLUME).by_name(name)
        if volume.home.node_id == node_id and not volume.home.HasField("leaving_since"):
            host.activate(volume, world.epoch, world.now)
            about, host.disk.volumes[name] = world.latest[name]
            host.disk.used_at[name] = world.now
            backup = volume_versions.summary(name, about) if volume_versions.has_version(about) else None
            host.history.record_restore(name, backup, backup)
            world.give_up(name, but=host.disk.volumes[name])
            world.given_up[name] -= host.disk.volumes[name]
            world.report_volumes(node_id)
        world.set_stopped(world.db.id, False)

    def recover(self) -> None:
        """All hosts come back, and the operator follows the advice until the service runs."""
        world = self.world
        while world.hosts.keys() - set(world.up()):
            self.come_back()
        world.run(70)
        for node in list(world.snapshot.nodes):
            if node.id not in world.agents:
                self._remove_node(node.id)
        if world.db is None:
            world.deploy()
        for _ in range(6):
            world.run(70)
            if world.serving(world.db.id):
                return
            assert self.follow_advice(first=True), f"no offered command helps: {world.findings()}"
        raise AssertionError(f"the advice does not get the service running: {world.findings()}")


COMMON = (
    "move",
    "move",
    "drain",
    "redeploy",
    "update",
    "partition",
    "power_cut",
    "come_back",
    "come_back",
    "follow_advice",
)
RARE = ("remove_node", "remove_leftover", "stop_and_prune", "lose_disk")
BACK_IN_TIME = ("save_snapshot", "restore_snapshot", "take_image", "older_disk")


def live(seed: int, steps: int = 25) -> VolumeWorld:
    """One history."""
    world = VolumeWorld(seed, SETUPS[seed % len(SETUPS)])
    world.run(20)
    operator = Operator(world)
    world.steps = []
    for _ in range(steps):
        world.steps.append(world.rng.choice((*COMMON, *RARE, *BACK_IN_TIME)))
        getattr(operator, world.steps[-1])()
        world.run(world.rng.choice((1, 6, 20, 60)))
        world.check_advice()
    operator.recover()
    return world
