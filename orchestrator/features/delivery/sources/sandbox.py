"""Runs one of our modules in a container, the *sandbox*, on untrusted input. This module is the leader's side of it.

The sandbox has no network. Its connections to one host arrive here, and are relayed to addresses that the caller has
chosen. So no redirect, second DNS answer or URL in a file leads anywhere else. A caller may also offer a tunnel to other
hosts. It then chooses the addresses for each connection.
"""

import asyncio
import json
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import swarm
from swarm.basics.errors import DeadlineExceeded, ResourceExhausted, SwarmError, Unavailable
from swarm.basics.ids import id_source
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import kill_group, start_helper
from swarm.host.python import python

import orchestrator
from orchestrator.features.delivery.sources.confined import limits
from orchestrator.features.delivery.sources.container import (
    HOST_PATH,
    NOTHING,
    WorkspaceView,
    launch_settings,
    oci_spec,
)

MAX_OUTPUT = 32 << 10  # bytes that are kept
CONNECT_TIMEOUT = 10.0  # seconds
STOP_TIMEOUT = 10.0  # seconds in which the runtime removes the container
MAX_CONNECTIONS = 32  # at once, to each port
_CHUNK = 256 << 10  # bytes
_SYSTEM = (
    "/bin", "/lib", "/lib64", "/usr/bin", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/local/bin", "/usr/local/lib",
    "/usr/share/zoneinfo", "/etc/ld.so.cache", "/etc/ssl/certs/ca-certificates.crt",
)  # fmt: skip
_UNSHARE = ("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation=slave")
_FIRST_FILE = 3  # the runtime passes descriptors on from this number
_KILLED = 128 + signal.SIGKILL  # the exit code
_PACKAGES = [Path(path) for package in (swarm, orchestrator) for path in package.__path__]


class MountedWorkspace(NamedTuple):
    """A Git checkout to mount in a sandbox: the descriptor of its mount namespace, and the parts that the sandbox sees."""

    namespace: int
    view: WorkspaceView


@dataclass(eq=False)
class Sandbox:
    """Runs one of our modules in a container, on input that nobody trusts.

    Connections to `host` and `port` reach the first of `addresses` that accepts them."""

    host: str
    port: int
    addresses: Sequence[str]
    workspace: MountedWorkspace | None = None
    tunnel: Callable[[str, int], Awaitable[Sequence[str]]] | None = None  # the addresses of another host and port
    output: bytes = b""  # the end of stdout and stderr so far
    skipped: int = 0  # bytes before `output`
    connection_error: str = ""

    async def run(self, module: str, job: Mapping[str, object], files: Mapping[str, int], timeout: float) -> int:
        """Runs a module in the sandbox, and returns its exit code.

        The module gets `job` as JSON on its standard input, and inherits the file descriptors in `files`. For each key of
        `files`, the JSON has the number of that descriptor inside the sandbox.

        Raises DeadlineExceeded after `timeout` seconds, and ResourceExhausted if the process cannot start or is killed."""
        numbers = {name: number for number, name in enumerate(files, _FIRST_FILE)}
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                ours.sendall(self._launch_settings_json(module))  # far less than the socket's buffer
                process = await self._start_launcher(theirs.fileno(), *files.values())
            relaying = asyncio.create_task(self._relay_all_ports(ours))
            try:
                async with asyncio.timeout(timeout):
                    code = await self._communicate(process, json.dumps({**job, **numbers}).encode())
            except TimeoutError:
                raise DeadlineExceeded(
                    f"the leader stopped the fetch or deployment, because it did not finish within {timeout / 60:g} minutes"
                ) from None
            finally:
                await cancel_and_wait(relaying)
                ours.shutdown(socket.SHUT_WR)
                with suppress(TimeoutError):
                    async with asyncio.timeout(STOP_TIMEOUT):
                        await process.communicate()
                await kill_group(process)
        if code == _KILLED:
            raise ResourceExhausted(
                f"the fetch or deployment was killed on the leader, probably for lack of memory; "
                f"the limit is {limits.MAX_MEMORY_BYTES >> 20} MiB"
            )
        return code

    @property
    def _ports(self) -> list[int]:
        return [self.port, limits.TUNNEL_PORT] if self.tunnel else [self.port]

    def _launch_settings_json(self, module: str) -> bytes:
        interpreter = sorted({sys.prefix, sys.base_prefix} - {"/", "/usr", "/usr/local"})
        search_path = os.pathsep.join(str(package.parent) for package in _PACKAGES)
        container = oci_spec(
            id_source()(),
            python("-s", "-u", "-X", "utf8", "-m", module),
            ["PATH=/usr/local/bin:/usr/bin:/bin", "HOME=/tmp", f"PYTHONPATH={search_path}"],
            [*_SYSTEM, *interpreter, *map(str, _PACKAGES)],
            self.workspace.view if self.workspace else NOTHING,
        )
        return json.dumps(launch_settings(container, self.host, self._ports)).encode() + b"\n"

    async def _start_launcher(self, *descriptors: int) -> asyncio.subprocess.Process:
        launching = Path(__file__).with_name("confined") / "launching.py"
        namespaces = [self.workspace.namespace] if self.workspace else []
        try:
            return await start_helper(
                *(word for each in namespaces for word in ("nsenter", f"--mount=/proc/self/fd/{each}")),
                *_UNSHARE,
                *python("-I", "-S", str(launching), *map(str, descriptors)),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                env={"PATH": HOST_PATH},
                cwd="/",
                pass_fds=(*descriptors, *namespaces),
                start_new_session=True,
            )
        except OSError as error:
            raise ResourceExhausted(f"the leader cannot start a process: {error.strerror}") from error

    async def _communicate(self, process: asyncio.subprocess.Process, job: bytes) -> int:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(job)
        process.stdin.close()
        while chunk := await process.stdout.read(_CHUNK):
            whole = self.output + chunk
            self.output = whole[-MAX_OUTPUT:]
            self.skipped += len(whole) - len(self.output)
        return await process.wait()

    async def _relay_all_ports(self, channel: socket.socket) -> None:
        descriptors = await _receive_descriptors(channel, len(self._ports))
        with ExitStack() as listeners:
            async with asyncio.TaskGroup() as relays:
                for port, descriptor in zip(self._ports, descriptors, strict=False):
                    listener = listeners.enter_context(socket.socket(fileno=descriptor))
                    relays.create_task(self._accept_connections(listener, port, relays))

    async def _accept_connections(self, listener: socket.socket, port: int, relays: asyncio.TaskGroup) -> None:
        loop, slots = asyncio.get_running_loop(), asyncio.Semaphore(MAX_CONNECTIONS)
        listener.setblocking(False)
        while await slots.acquire():
            connection, _ = await loop.sock_accept(listener)
            relays.create_task(self._relay_connection(connection, port)).add_done_callback(lambda _: slots.release())

    async def _relay_connection(self, connection: socket.socket, port: int) -> None:
        from_inside, to_inside = await asyncio.open_connection(sock=connection)
        with closing(to_inside), suppress(OSError, ValueError, OverflowError):  # also for a malformed line
            try:
                if self.tunnel and port == limits.TUNNEL_PORT:
                    host, _, number = (await from_inside.readline()).decode().partition(":")
                    is_server = (host, int(number)) == (self.host, self.port)
                    addresses = self.addresses if is_server else await self.tunnel(host, int(number))
                    from_outside, to_outside = await _connect(addresses, int(number))
                    to_inside.write(b"\n")
                else:
                    from_outside, to_outside = await _connect(self.addresses, port)
            except SwarmError as error:
                if port == self.port:
                    self.connection_error = str(error)
                else:
                    to_inside.write(f"{error}\n".encode())
                return
            self.connection_error = ""
            await asyncio.gather(_copy_stream(from_inside, to_outside), _copy_stream(from_outside, to_inside))


async def _connect(addresses: Sequence[str], port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connects to the first address that accepts the connection. Raises Unavailable if none does."""
    problem = "no address"
    for address in addresses:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                return await asyncio.open_connection(address, port)
        except OSError as error:
            problem = f"{os.strerror(error.errno).lower() if error.errno else 'no answer'} at {address}"
    raise Unavailable(f"{problem}, port {port}")


async def _receive_descriptors(channel: socket.socket, count: int) -> list[int]:
    """Waits for the descriptors of the sandbox's listening sockets. Empty if the launcher exits before it sends them."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(channel, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(channel)
    with suppress(ConnectionResetError):  # it has not even read its settings
        return socket.recv_fds(channel, 1, count)[1]
    return []


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(_CHUNK):
            writer.write(data)
            await writer.drain()
