"""`wireguard-go`, for kernels without WireGuard. Each device has a process, which exits when the device is deleted."""

import errno
import os
import re
import socket
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from agent.network.kernel import iproute
from agent.network.mesh.wireguard import Device, WireGuardPeer

PROGRAM = "wireguard-go"
SOCKETS = Path("/var/run/wireguard")  # the program's choice
TIMEOUT = 20.0  # seconds
_LOG_PREFIX = re.compile(r"^ERROR: \(\w+\) [\d/]+ [\d:]+ ")  # with the time, each attempt would be a new error


class UserspaceWireGuard:
    """Implements `wireguard.WireGuard`."""

    def create(self, name: str, namespace: Path) -> None:
        try:
            done = subprocess.run(  # it returns when its child has the device and the socket
                [PROGRAM, name],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=TIMEOUT,
                start_new_session=True,
                cwd="/",
                env={"PATH": os.environ.get("PATH", os.defpath)},  # with LOG_LEVEL, the child would keep our pipes
                check=False,
            )
        except FileNotFoundError as error:
            raise OSError(errno.EOPNOTSUPP, f"its kernel has no WireGuard; install {PROGRAM}") from error
        except subprocess.TimeoutExpired as error:
            raise OSError(errno.ETIMEDOUT, f"{PROGRAM} did not start within {TIMEOUT:g} s") from error
        if done.returncode:
            complaint = (done.stdout.strip() or done.stderr.strip()).decode(errors="replace").rpartition("\n")[2]
            raise OSError(errno.EIO, f"{PROGRAM} failed: {_LOG_PREFIX.sub('', complaint).replace('; ', ', ')}")
        self.read(name)  # the child looks for its device in the host's namespace, before it answers
        iproute.move_link(name, namespace)

    def configure(self, name: str, private_key: bytes, port: int) -> None:
        _ask(name, "set=1", f"private_key={private_key.hex()}", f"listen_port={port}")

    def set_peers(self, name: str, peers: Iterable[WireGuardPeer], removed: Iterable[bytes] = ()) -> None:
        removals = [line for key in removed for line in (f"public_key={key.hex()}", "remove=true")]
        _ask(name, "set=1", *removals, *(line for peer in peers for line in _settings(peer)))

    def read(self, name: str) -> Device:
        return parse_device(_ask(name, "get=1"))


def parse_device(lines: Iterable[str]) -> Device:
    """Reads the answer to `get`: the device's settings, and then those of each peer, beginning with its key."""
    device: dict[str, str] = {}
    sections: dict[bytes, tuple[dict[str, str], set[str]]] = {}
    values, allowed = device, set[str]()
    for name, _, value in (line.partition("=") for line in lines):
        if name == "public_key":
            values, allowed = sections.setdefault(bytes.fromhex(value), ({}, set()))
        elif name == "allowed_ip":
            allowed.add(value.removesuffix("/32"))
        else:
            values[name] = value
    peers = {
        key: WireGuardPeer(
            key, frozenset(allowed), one.get("endpoint", ""), int(one.get("persistent_keepalive_interval", 0))
        )
        for key, (one, allowed) in sections.items()
    }
    handshakes = {key: int(one.get("last_handshake_time_sec", 0)) for key, (one, _) in sections.items()}
    return Device(bytes.fromhex(device.get("private_key", "")), int(device.get("listen_port", 0)), peers, handshakes)


def _settings(peer: WireGuardPeer) -> Iterator[str]:
    yield f"public_key={peer.public_key.hex()}"
    if peer.endpoint:
        yield f"endpoint={peer.endpoint}"
    yield "replace_allowed_ips=true"
    yield from (f"allowed_ip={address}/32" for address in sorted(peer.allowed))
    yield f"persistent_keepalive_interval={peer.keepalive}"


def _ask(name: str, *request: str) -> list[str]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT)
        connection.connect(str(SOCKETS / f"{name}.sock"))
        connection.sendall("\n".join((*request, "\n")).encode())
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile() as answer:
            *lines, result = answer.read().split() or [""]
    if result != "errno=0":
        number = abs(int(result.removeprefix("errno="))) if result.startswith("errno=") else errno.EIO
        raise OSError(number, f"{PROGRAM} refused a request for {name}: {os.strerror(number)}")
    return lines
