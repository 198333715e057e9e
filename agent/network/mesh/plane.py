"""Keeps this host's part of the mesh as the view wants it, and says what the managers must know of it.

`applying` programs a view. `run` does what no view causes: it replaces a device whose process died, and follows handshakes,
direct paths and the path MTU. A host that cannot encrypt still gets the namespace, so its encrypted networks end there.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.task_groups import first_of
from swarm.concurrency.timers import about
from swarm.network.mesh import MeshPhase, held_generations, phase_of, sending_generation, slot_of
from swarm.v1.types_pb2 import MeshPeer, MeshStatus

from agent.network.container.interfaces import Tools
from agent.network.layout import mesh_mtu, mesh_namespace
from agent.network.mesh import direct, namespace, path_mtu, plan
from agent.network.mesh.devices import Devices
from agent.network.mesh.keys import KeyFiles
from agent.network.mesh.steps import MeshStepProgress
from agent.network.view import NetworkView

log = logging.getLogger(__name__)

INTERVAL = 1.0  # seconds between two looks, at least
PEERS_PER_SECOND = 200  # this limits how often the watch goes through all peers
KEY_DELAY = 1.0  # seconds in which the other nodes learn a new key
RETRY_INTERVAL = 10.0  # seconds after a device could not be created


@dataclass(frozen=True)
class Layout:
    """What the namespace and its devices follow from. Without a step, there are no devices."""

    node_number: int
    mtu: int
    step: int | None

    @property
    def generations(self) -> tuple[int, ...]:
        return () if self.step is None else held_generations(self.step)


class MeshPlane:
    """Keeps this node's part of the encrypted mesh, and lives as long as the agent.

    Its methods may run concurrently, and raise OSError."""

    def __init__(self, run_dir: Path, tools: Tools, clock: Clock) -> None:
        self._clock = clock
        self.path = mesh_namespace(run_dir)
        self._tools = tools
        self._threads = tools.threads
        self._keys = KeyFiles(run_dir / "wireguard")
        self._lock = asyncio.Lock()
        self._changed = Pulse()  # the step or a direct path; the watch looks at once
        self._applied = Pulse()  # any view
        self._report: Callable[[], None] = lambda: None
        self._forget()
        self.status = self._keys.last_status()  # shared: never modify it

    def _forget(self) -> None:
        self.status = MeshStatus()
        self._devices = Devices(self._tools, self.path, self._clock)
        self._planner = plan.Planner()
        self._wanted: tuple[Layout, plan.Members, str] | None = None  # the last is this node's own address
        self._laid_out: Layout | None = None
        self._planned: object = None  # what the programmed peers follow from
        self._error, self._retry_at = "", 0.0
        self._read_at = 0.0  # when the devices may be read again
        self._progress = MeshStepProgress(0, 0.0)
        self._paths: direct.DirectPaths | None = None

    # ------------------------------------------------------------------------------------------------------ views

    @contextlib.asynccontextmanager
    async def applying(self, view: NetworkView) -> AsyncIterator[None]:
        """Applies the mesh of a view around a block.

        In the block, the namespace exists even if this host cannot encrypt, and the caller moves its networks there.

        The status changes only after the block: it tells the managers that this host sends no more clear text."""
        mesh = view.mesh
        layout = Layout(view.node_number, mesh_mtu(mesh.path_mtu if mesh else 0), mesh.step if mesh else None)
        members = self._planner.members(view)
        async with self._lock:
            before, self._wanted = self._wanted, (layout, members, view.address)
            if before is None or before[0].step != layout.step:
                self._progress = MeshStepProgress(layout.step or 0, self._clock.monotonic())
                self._changed.beat()
            self._applied.beat()
            status = await self._program(layout, members, view.address)
            yield
            await self._publish(status)

    async def remove(self) -> None:
        """Removes the namespace and the keys, if there are any."""
        async with self._lock:
            if self._wanted is not None or self.path.exists():
                await self._threads.run(self._keys.remove)
                await self._threads.run(namespace.remove, self._tools, self.path)
                self._forget()
                self._changed.beat()  # the watch keeps the namespace alive
                self._report()

    async def differences(self) -> list[str]:
        """A sentence for each part that is gone or down."""
        async with self._lock:
            return await self._threads.run(self._find_differences)

    def _find_differences(self) -> list[str]:
        if self._laid_out is None:
            return []
        found = [f"the WireGuard device {self._devices.name(one)} is gone or down" for one in self._devices.missing()]
        if not namespace.link_works(self._laid_out.node_number):
            found.append("the host's link to the encrypted mesh is gone or was changed")
        return found

    def forget_kernel(self) -> None:
        """The next view sets up everything again."""
        self._laid_out = None

    async def _program(self, layout: Layout, members: plan.Members, address: str) -> MeshStatus:
        if self._laid_out != layout:
            self._laid_out = self._planned = None
            error = await self._threads.run(self._lay_out, layout)
            if error and error != self._error:
                log.error("this host cannot encrypt: %s", error)
            self._laid_out, self._error, self._retry_at = layout, error, self._clock.monotonic() + RETRY_INTERVAL
        reached = self._reached_directly(members, layout)
        # A node behind NAT begins its handshakes at once. One that comes before its key is repeated only after 5 s.
        known_before = self._clock.monotonic() - (KEY_DELAY if members.behind_nat else 0)
        generations = [each for each, device in self._devices.ready.items() if device.since <= known_before]
        overdue = self._progress.is_overdue(self._clock.monotonic())
        source = (members, generations, reached, self._progress.awaited, overdue)
        if source != self._planned:
            self._planned = None  # unknown if a device fails
            for generation in generations:
                awaited = self._progress.awaited if generation > layout.generations[0] else None
                peers = self._planner.peers_of(
                    members, generation, direct=reached[generation], awaited=awaited or (), overdue=overdue
                )
                await self._threads.run(self._devices.set_peers, generation, peers)
            self._planned = source
        return self._status_of(layout, members, address, reached)

    def _lay_out(self, layout: Layout) -> str:
        """Returns why a device cannot be created, if so."""
        namespace.provide(self._tools, self.path, layout.node_number, layout.mtu)
        self._devices.keep_only(layout.generations)
        self._keys.keep_only(layout.generations)
        reason = ""
        for generation in layout.generations:
            try:
                self._devices.provide(generation, self._keys.key(generation), layout.mtu)
            except OSError as error:
                reason = error.strerror or str(error)
        if layout.step is not None:
            names = {slot_of(generation): self._devices.name(generation) for generation in self._devices.ready}
            with self._threads.inside(self.path):
                namespace.route(names, slot_of(sending_generation(layout.step)), layout.node_number)
        return reason

    def _reached_directly(self, members: plan.Members, layout: Layout) -> dict[int, frozenset[str]]:
        """By generation, the nodes behind NAT to which a direct path works."""
        probed = _probed(members, layout)
        if self._paths is None:
            earlier = [address for address, (_, node_id) in probed.items() if node_id in self.status.direct]
            self._paths = direct.DirectPaths(earlier)
        working = [probed[address] for address in self._paths.direct if address in probed]
        return {each: frozenset(id_ for of, id_ in working if of == each) for each in layout.generations}

    # ----------------------------------------------------------------------------------------------------- status

    def _status_of(
        self, layout: Layout, members: plan.Members, address: str, reached: dict[int, frozenset[str]]
    ) -> MeshStatus:
        if layout.step is None:
            return MeshStatus()
        ready, before = self._devices.ready, self.status
        # The rotation must not pass a step that this node cannot follow, while its old key still works.
        waits = bool(self._error) or not self._progress.is_finished(reached, self._clock.monotonic())
        return MeshStatus(
            peer=MeshPeer(
                keys=[MeshPeer.Key(generation=each, public_key=ready[each].public_key) for each in sorted(ready)],
                local_address=address if members.behind_nat else "",
                sightings=before.peer.sightings if members.relay_id == members.node_id else (),
            ),
            step=before.step if ready and waits else layout.step,
            path_mtu=before.path_mtu,
            userspace=self._devices.userspace,
            error=self._error,
            direct=sorted(reached[sending_generation(layout.step)]),
        )

    async def _publish(self, status: MeshStatus) -> None:
        if status != self.status:
            await self._threads.run(self._keys.save_status, status)
            self.status = status
            self._report()

    # --------------------------------------------------------------------------------------------------- watching

    async def run(self, report: Callable[[], None]) -> None:
        """Runs until it is cancelled. Calls `report` after each change of `status`."""
        self._report = report
        report()
        while True:
            await self._changed.wait_until(lambda: self._wanted is not None)
            try:
                await self._watch()
            except (OSError, SwarmError) as error:
                raise_if_cancelled()
                log.error("cannot keep up the encrypted mesh, retrying: %s", error)
                await asyncio.sleep(INTERVAL)

    async def _watch(self) -> None:
        """Returns when the mesh is removed or needs a repair, after which the namespace may be another one."""
        with contextlib.ExitStack() as opened:
            sizes = opened.enter_context(contextlib.closing(path_mtu.PathMtu()))
            links = opened.enter_context(contextlib.closing(namespace.LinkChanges(self._tools, self.path)))
            measured, aim_at, pings, paths = None, 0.0, None, self._paths
            while True:
                woken, applied = self._changed.upcoming, self._applied.upcoming
                async with self._lock:
                    if self._wanted is None or self._paths is not paths or await self._repair(links, *self._wanted):
                        return
                    layout, members, address = self._wanted
                    if members.behind_nat and paths is not None:
                        if pings is None:
                            pings = await self._threads.run(self._open_pings)
                            opened.enter_context(direct.answering(pings, paths, self._changed.beat, self._clock))
                        for due in paths.due(_probed(members, layout), self._clock.monotonic()):
                            direct.ping(pings, due)
                    await self._look(layout, members, size := sizes.smallest())
                    await self._publish(await self._program(layout, members, address))
                if is_aimed := self._clock.monotonic() >= aim_at:
                    aim, aim_at = (path_mtu.targets(members), layout.generations[:1]), self._next_walk(members)
                    if aim != measured:
                        measured = aim
                        sizes.begin(aim[0])
                is_settled = is_aimed and self._is_settled(members)
                await self._changed.wait_until(woken.is_set, about(INTERVAL))
                if is_settled:
                    await first_of(woken.wait(), applied.wait(), links.wait(), sizes.until_other_than(size))

    def _is_settled(self, members: plan.Members) -> bool:
        """Whether this node follows neither handshakes nor direct paths, and has nothing to retry."""
        follows_peers = members.behind_nat or members.relay_id == members.node_id
        return not (follows_peers or self._error or phase_of(self._progress.step) is MeshPhase.LEARN)

    async def _repair(self, links: namespace.LinkChanges, layout: Layout, members: plan.Members, address: str) -> bool:
        """Sets the mesh up again if it differs or has failed, and returns whether it did."""
        found = []
        if links.are_possible():
            await self._threads.run(links.renew)
            found = await self._threads.run(self._find_differences)
        if found:
            log.warning("%s; setting it up again", "; ".join(found))
        elif self._laid_out is not None and not (self._error and self._clock.monotonic() >= self._retry_at):
            return False
        self._laid_out = None
        await self._publish(await self._program(layout, members, address))
        return True

    def _open_pings(self) -> socket.socket:
        with self._threads.inside(self.path):
            return direct.open_pings()

    async def _look(self, layout: Layout, members: plan.Members, smallest: int) -> None:
        """Reads the devices, if a rotation or the relay needs that."""
        if layout.step is None:
            return
        status = MeshStatus()
        status.CopyFrom(self.status)
        status.path_mtu = smallest or status.path_mtu
        is_relay = members.relay_id == members.node_id
        waits = self._progress.needs_handshakes and not self._error
        if (is_relay or waits) and self._clock.monotonic() >= self._read_at:
            self._read_at = self._next_walk(members)
            read = {each: await self._threads.run(self._devices.read, each) for each in self._devices.ready}
            if is_relay:
                del status.peer.sightings[:]
                status.peer.sightings.extend(plan.sightings(members, read))
            if waits:
                old, new = layout.generations
                awaited = plan.awaited_nodes(members, new, read[old], read[new], self._clock.wall())
                self._progress = replace(self._progress, awaited=awaited)
        await self._publish(status)

    def _next_walk(self, members: plan.Members) -> float:
        return self._clock.monotonic() + len(members.peers) / PEERS_PER_SECOND


def _probed(members: plan.Members, layout: Layout) -> dict[str, tuple[int, str]]:
    """The probe addresses of the other nodes behind NAT, each with its generation and node."""
    if not members.behind_nat:
        return {}
    return {
        plan.probe_address(generation, peer.number): (generation, peer.node_id)
        for generation in layout.generations
        for peer, _ in plan.with_keys(members.hidden.values(), generation)
    }
