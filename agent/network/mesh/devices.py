"""The WireGuard devices of this host. Remembers what it programmed, and writes only differences.

The methods run on a thread of `NamespaceThreads` that starts in the host's namespace, one at a time. They raise OSError.
"""

import errno
import hashlib
import os
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.basics.names import WIREGUARD_PORTS
from swarm.network.mesh import port_of, slot_of

from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.incremental import changed_keys
from agent.network.kernel import iproute, listeners
from agent.network.mesh import namespace
from agent.network.mesh.kernel import KernelWireGuard
from agent.network.mesh.keys import KeyPair
from agent.network.mesh.userspace import UserspaceWireGuard
from agent.network.mesh.wireguard import Device, WireGuard, WireGuardPeer

OPEN_TIMEOUT = 10.0  # seconds; wireguard-go needs up to one to open its port
CLOSE_TIMEOUT = 0.5  # for the port of a device that was just deleted


@dataclass
class Programmed:
    """A device that has its key."""

    public_key: bytes
    wireguard: WireGuard
    since: float  # monotonic
    peers: Mapping[bytes, WireGuardPeer] | None = None  # None: unknown, read the device


class Devices:
    """The WireGuard devices of the mesh. `ready` has the working devices by generation."""

    def __init__(self, tools: Tools, path: Path, clock: Clock) -> None:
        self._clock = clock
        self._tools = tools
        self._path = path
        self.ready: dict[int, Programmed] = {}

    def name(self, generation: int) -> str:
        """The name of the WireGuard device for this generation.

        All hosts of a lab share the directory of wireguard-go's sockets, so each has names of its own."""
        return f"swg{slot_of(generation)}{hashlib.sha256(os.fsencode(self._path)).hexdigest()[:8]}"

    @property
    def userspace(self) -> bool:
        return any(isinstance(one.wireguard, UserspaceWireGuard) for one in self.ready.values())

    def provide(self, generation: int, key: KeyPair, mtu: int) -> None:
        """Creates the device, or adopts the one that is in its slot."""
        name, port = self.name(generation), port_of(generation)
        known = self.ready.pop(generation, None)
        link = namespace.links(self._tools, self._path).get(name)
        if link is None:
            wireguard, known = self._create(name, port), None
        else:
            wireguard = KernelWireGuard() if link.kind == "wireguard" else UserspaceWireGuard()
        with self._tools.threads.inside(self._path):
            if known is None:
                device = wireguard.read(name)
                if (device.private_key, device.port) != (key.private, port):
                    wireguard.configure(name, key.private, port)
            iproute.start_link(name, mtu)
        if not _port_becomes(port, used=True, timeout=OPEN_TIMEOUT):
            raise OSError(errno.EIO, f"WireGuard does not open UDP port {port}")
        self.ready[generation] = known or Programmed(key.public, wireguard, self._clock.monotonic())

    def _create(self, name: str, port: int) -> WireGuard:
        interfaces.remove_ports([name])  # an agent was killed before it had moved the device
        if not _port_becomes(port, used=False, timeout=CLOSE_TIMEOUT):
            program = listeners.find_programs([("udp", port)]).get(("udp", port), "another program")
            raise OSError(errno.EADDRINUSE, f"{program} uses UDP port {port}, which WireGuard needs; stop that program")
        wireguard: WireGuard = KernelWireGuard()
        try:
            wireguard.create(name, self._path)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            wireguard = UserspaceWireGuard()
            wireguard.create(name, self._path)
        return wireguard

    def keep_only(self, generations: Collection[int]) -> None:
        self.ready = {generation: one for generation, one in self.ready.items() if generation in generations}
        unused = {self.name(slot) for slot in range(len(WIREGUARD_PORTS))} - set(map(self.name, generations))
        with self._tools.threads.inside(self._path):
            interfaces.remove_ports(unused)

    def set_peers(self, generation: int, peers: Mapping[bytes, WireGuardPeer]) -> None:
        device = self.ready[generation]
        before = self.read(generation).peers if device.peers is None else device.peers
        if keys := list(changed_keys(before, peers)):
            changed, removed = [peers[key] for key in keys if key in peers], [key for key in keys if key not in peers]
            device.peers = None
            with self._tools.threads.inside(self._path):
                device.wireguard.set_peers(self.name(generation), changed, removed)
        device.peers = peers

    def read(self, generation: int) -> Device:
        with self._tools.threads.inside(self._path):
            return self.ready[generation].wireguard.read(self.name(generation))

    def missing(self) -> list[int]:
        """The generations whose devices were ready, and are now gone or down."""
        links = namespace.links(self._tools, self._path)
        return [one for one in self.ready if self.name(one) not in links or not links[self.name(one)].up]


def _port_becomes(port: int, *, used: bool, timeout: float) -> bool:
    """Reads the kernel's list, because a test with a socket could take the port from WireGuard."""
    deadline = time.monotonic() + timeout
    while (f":{port:04X} 00000000" in _udp_sockets()) != used:
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def _udp_sockets() -> str:
    return "".join(path.read_text() for path in Path("/proc/thread-self/net").glob("udp*"))
