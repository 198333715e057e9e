"""Sockets inside a lab's hosts and tasks: captures of a link, forged packets, and traffic that notices each loss."""

import contextlib
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from swarm.basics import names

from agent.network.kernel.namespaces import NamespaceThreads
from tests.support.lab import TestLab
from tests.support.waiting import eventually

SECRET = b"the plain text of a test"
_ALL_FRAMES = socket.htons(3)
_SO_RCVBUFFORCE = 33


def socket_in(namespace: Path, *kind: int) -> socket.socket:
    threads = NamespaceThreads(1)

    def opened() -> socket.socket:
        with threads.inside(namespace):
            return socket.socket(*kind)

    with contextlib.closing(threads):
        found = threads.call(opened)
    found.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 26)
    found.settimeout(30)
    return found


def host_namespace(lab: TestLab, host: str) -> Path:
    return Path("/run/netns") / lab.host(host).namespace


@contextlib.contextmanager
def repeating(step: Callable[[], object], pause: float) -> Iterator[None]:
    """Repeats the step on a thread during the block. Raises what it raised."""
    done = threading.Event()

    def run() -> None:
        while not done.wait(pause):
            step()

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        try:
            yield
        finally:
            done.set()
        running.result()


def unread(source: socket.socket) -> list[bytes]:
    source.setblocking(False)
    found = []
    with contextlib.suppress(BlockingIOError):
        while True:
            found.append(source.recv(1 << 16))
    return found


class Capture:
    """What passed the lab's switch."""

    def __init__(self) -> None:
        self.plain = self.vxlan = 0
        self.ports: set[int] = set()  # of WireGuard, that had packets

    def add(self, frames: list[bytes]) -> None:
        for frame in frames:
            self.plain += SECRET in frame
            if frame[12:14] == b"\x08\x00" and frame[23] == socket.IPPROTO_UDP:
                (port,) = struct.unpack_from("!H", frame, 36)
                self.vxlan += port == names.VXLAN_PORT
                self.ports |= {port} & set(names.WIREGUARD_PORTS)


@contextlib.contextmanager
def capture(lab: TestLab) -> Iterator[Capture]:
    seen = Capture()
    switch = Path("/run/netns") / lab.layout.switch_namespace
    with socket_in(switch, socket.AF_PACKET, socket.SOCK_RAW, _ALL_FRAMES) as frames:
        with repeating(lambda: seen.add(unread(frames)), 0.05):
            yield seen
        seen.add(unread(frames))


class Pair:
    """Two tasks of one service on different hosts. `near` sends, and `far` receives at `address`."""

    def __init__(self, lab: TestLab, service: str, near: str, far: str) -> None:
        tasks = {task.node: task.id for task in lab.running(service)}
        self.near, self.far = (lab.host(host).run_directory / "netns" / tasks[host] for host in (near, far))
        self.address = lab.inside(tasks[far], "ip", "-4", "-o", "address", "show", "eth0").split()[3].partition("/")[0]

    @contextlib.contextmanager
    def datagrams(self) -> Iterator[tuple[socket.socket, socket.socket]]:
        kind = socket.AF_INET, socket.SOCK_DGRAM
        with socket_in(self.near, *kind) as sender, socket_in(self.far, *kind) as receiver:
            receiver.bind((self.address, 0))
            sender.connect(receiver.getsockname())
            yield sender, receiver

    def wait_connected(self) -> None:
        with self.datagrams() as (sender, receiver):
            eventually(lambda: sender.send(SECRET) and unread(receiver), timeout=60)

    @contextlib.contextmanager
    def lossless(self, pause: float = 0.01) -> Iterator[None]:
        """Sends numbered datagrams during the block, `pause` seconds apart. All must arrive."""
        sent: list[bytes] = []
        received: list[bytes] = []
        with self.datagrams() as (sender, receiver):

            def send() -> None:
                sent.append(b"%d %s" % (len(sent), SECRET))
                sender.send(sent[-1])

            def lost() -> list[bytes]:
                received.extend(unread(receiver))
                return sorted(set(sent) - set(received))

            with repeating(send, pause):
                yield
            assert sent
            with contextlib.suppress(AssertionError):
                eventually(lambda: not lost(), timeout=5)
            assert not lost(), f"{self.address} did not get {lost()} of {len(sent)}"

    @contextlib.contextmanager
    def connection(self) -> Iterator[Callable[[], None]]:
        """A TCP connection. Yields a function that sends several full packets there and back."""
        kind = socket.AF_INET, socket.SOCK_STREAM
        with socket_in(self.far, *kind) as listener, socket_in(self.near, *kind) as client:
            listener.bind((self.address, 0))
            listener.listen()
            client.connect(listener.getsockname())
            with listener.accept()[0] as server:
                listener.close()  # or the agent would note its port, and the task's successor would have to open it
                server.settimeout(30)

                def exchange() -> None:
                    for sender, receiver in ((client, server), (server, client)):
                        data = SECRET + os.urandom(10_000)
                        sender.sendall(data)
                        with receiver.makefile("rb") as stream:
                            assert stream.read(len(data)) == data

                yield exchange


def forged_packet_arrives(lab: TestLab, pair: Pair, network: str, *, sender: str, target: str) -> bool:
    """Sends VXLAN packets for a task from a host's own address, as somebody who spoofs that address would."""
    (vni,) = (one["vni"] for one in lab.json("network", "ls") if one["spec"]["name"] == network)
    with (
        pair.datagrams() as (honest, receiver),
        socket_in(host_namespace(lab, sender), socket.AF_INET, socket.SOCK_DGRAM) as forger,
    ):
        source, port = honest.getsockname()[0], receiver.getsockname()[1]
        udp = struct.pack("!HHHH", 9, port, 14, 0) + b"forged"
        header = struct.pack("!BxH4xBB2x", 0x45, 20 + len(udp), 64, socket.IPPROTO_UDP)
        header += socket.inet_aton(source) + socket.inet_aton(pair.address)
        checksum = 0xFFFF - sum(struct.unpack("!10H", header)) % 0xFFFF
        macs = bytes.fromhex((names.endpoint_mac(pair.address) + names.endpoint_mac(source)).replace(":", ""))
        frame = macs + b"\x08\x00" + header[:10] + struct.pack("!H", checksum) + header[12:] + udp
        packet = struct.pack("!II", 0x08000000, vni << 8) + frame
        forger.sendto(packet, (str(lab.host(target).address), names.VXLAN_PORT))
        honest.send(b"honest")  # it has the longer way
        received: list[bytes] = []
        eventually(lambda: received.extend(unread(receiver)) or b"honest" in received)
        return b"forged" in received + unread(receiver)
