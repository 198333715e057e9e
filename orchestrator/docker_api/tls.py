"""Docker's API over TCP, for users with a certificate of the swarm.

asyncio's own TLS cannot half-close a connection, which `docker run -i` needs. So `_Tls` runs OpenSSL on buffers in
memory, and passes the plain bytes through a pair of sockets to the HTTP server.

Each request, and each open connection once a second, needs a certificate that is still valid (`_Certificates`). The gRPC
calls for a request have the client's rights (`remote.acting`).
"""

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from swarm.basics.errors import PermissionDenied, SwarmError, Unauthenticated, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.http.messages import PIECE, Document, Request
from swarm.http.server import HttpServer
from swarm.identity.authorization import Action, authorize
from swarm.identity.peers import (
    LOCAL_PEER,
    Peer,
    TlsFiles,
    check_authority,
    check_not_expired,
    check_not_revoked,
    peer_from_certificate,
)
from swarm.identity.users import holding
from swarm.v1.control_pb2 import GetClusterRequest
from swarm.v1.types_pb2 import Cluster
from swarm.v1.users_pb2 import RightsRequest

from orchestrator.docker_api.audit import report_refusal
from orchestrator.docker_api.remote import RemoteManagers, acting
from orchestrator.docker_api.router import error_response_for

log = logging.getLogger(__name__)

HANDSHAKE_TIMEOUT = 10.0  # seconds
MAX_CLIENTS = 1000


class CheckTimes(NamedTuple):
    """The timing of certificate checks, in seconds."""

    period: float = 1.0  # between two checks of an open connection
    timeout: float = 10.0  # for the managers to list the revoked certificates
    grace_period: float = 60.0  # an open connection lasts this long without that list, so that it survives an election


DEFAULT_TIMES = CheckTimes()
# A vanished client loses its place after 60 s of silence and 4 probes.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 60, socket.TCP_KEEPINTVL: 15, socket.TCP_KEEPCNT: 4}


class TlsListener:
    """Accepts clients, and hands their requests to `server`. `own`: key and certificate of this server. `authority`: the
    certificate of the swarm's CA, which clients must be from."""

    def __init__(
        self,
        server: HttpServer,
        managers: RemoteManagers,
        own: TlsFiles,
        authority: Path,
        times: CheckTimes = DEFAULT_TIMES,
    ) -> None:
        self._server, self._certificates = server, _Certificates(managers, times)
        self._managers, self._own, self._authority = managers, own, authority
        self._listener: asyncio.Server | None = None
        self._clients: set[asyncio.Task[Any] | None] = set()  # Python frees tasks that only the loop knows

    async def start(self, listening: socket.socket) -> None:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # the connections inherit these
        for option, value in _KEEPALIVE.items():
            listening.setsockopt(socket.IPPROTO_TCP, option, value)
        self._listener = await asyncio.start_server(self._accept, sock=listening, limit=PIECE)

    def stop(self) -> None:
        """Accepts no more clients."""
        if self._listener is not None:
            self._listener.close()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        here = asyncio.current_task()
        self._clients.add(here)
        try:
            if len(self._clients) > MAX_CLIENTS:
                return
            tls = _Tls(reader, writer, self._context())  # files may have changed since the last client
            self._server.connections += 1  # it is not idle
            try:
                async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                    peer = await tls.handshake()
            finally:
                self._server.connections -= 1
            await self._serve(tls, replace(peer, relayed=True))
        except SwarmError as error:
            log.warning("a client of Docker's API is disconnected: %s", error)
            writer.transport.abort()  # `close` would wait for a client that does not read
        except OSError, TimeoutError, asyncio.CancelledError:  # ssl.SSLError is an OSError
            pass
        finally:
            self._clients.discard(here)
            writer.close()

    def _context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.load_cert_chain(self._own.certificate, self._own.key)
        context.load_verify_locations(self._authority)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    async def _serve(self, tls: _Tls, peer: Peer) -> None:
        """Serves the connection. Raises SwarmError if its certificate stops being valid."""
        admitted = asyncio.Event()

        async def answer(request: Request) -> Document:
            try:
                acting.set(LOCAL_PEER)  # not the client of the previous request
                current = await self._certificates.check(peer)
            except SwarmError as error:
                log.warning("a client of Docker's API is refused: %s", error)
                await report_refusal(self._managers, peer, request, error)
                return replace(error_response_for(error), headers={"Connection": "close"})
            admitted.set()
            acting.set(current)
            return await self._server.handler(request)

        async def watch() -> None:
            await admitted.wait()  # a client that is refused from the start gets a response with the reason
            await self._certificates.watch(peer)

        near, far = socket.socketpair()
        served = await asyncio.open_unix_connection(sock=far, limit=PIECE)
        plain = await asyncio.open_unix_connection(sock=near, limit=PIECE)
        serving = asyncio.create_task(self._server.serve(*served, answer))
        carrying, watching = asyncio.create_task(tls.carry(*plain)), asyncio.create_task(watch())
        try:
            done, _ = await asyncio.wait([carrying, watching], return_when=asyncio.FIRST_COMPLETED)
            if watching in done:
                serving.cancel()
            for task in done:
                task.result()
        finally:
            await cancel_and_wait(carrying, watching)
            plain[1].close()
            await asyncio.wait([serving])


class _Certificates:
    """Checks the certificates of clients as the managers do. All connections share the managers' response."""

    def __init__(self, managers: RemoteManagers, times: CheckTimes) -> None:
        self._managers, self._times = managers, times
        self._asking = asyncio.Lock()
        self._cluster, self._asked_at = Cluster(), float("-inf")

    async def check(self, peer: Peer, max_age: float = 0.0) -> Peer:
        """Returns the client with its current rights. Raises Unauthenticated or PermissionDenied, or another SwarmError if no
        manager responds. The list of revoked certificates may be `max_age` seconds old."""
        check_not_expired(peer, time.time())
        oldest = time.monotonic() - max_age
        try:
            async with asyncio.timeout(self._times.timeout), self._asking:
                if self._asked_at <= oldest:
                    asked_at = time.monotonic()
                    self._cluster = (await self._managers.control.GetCluster(GetClusterRequest())).cluster
                    self._asked_at = asked_at
                if peer.session:
                    request = RightsRequest(name=peer.name, session_id=peer.session)
                    peer = holding(peer, [await self._managers.users.GetRights(request)])
        except TimeoutError as error:
            raise Unavailable("no manager can confirm whether the certificate was revoked; try again later") from error
        check_not_revoked(self._cluster, peer)
        check_authority(self._cluster, peer, time.time())
        authorize(peer, Action.USE_DOCKER_PORT)
        return peer

    async def watch(self, peer: Peer) -> None:
        """Checks the peer's access periodically. Never returns; raises the error of `check`."""
        grace_period = self._times.timeout if peer.session else self._times.grace_period
        while True:
            await asyncio.sleep(self._times.period)
            try:
                await self.check(peer, self._times.period)
            except SwarmError as error:
                raise_if_cancelled()
                if (
                    isinstance(error, Unauthenticated | PermissionDenied)
                    or time.monotonic() - self._asked_at > grace_period
                ):
                    raise


class _Tls:
    """The server's side of one TLS connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, context: ssl.SSLContext) -> None:
        self._reader, self._writer = reader, writer
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)

    async def handshake(self) -> Peer:
        await self._step(self._tls.do_handshake)
        certificate = self._tls.getpeercert(binary_form=True)
        assert certificate is not None  # the context requires one
        return peer_from_certificate(ssl.DER_cert_to_PEM_cert(certificate).encode())

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Relays plain bytes in both directions, until the server closes or the client disconnects."""
        sending = asyncio.create_task(self._send(reader))
        receiving = asyncio.create_task(self._receive(writer))
        try:
            await asyncio.wait([sending, receiving], return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(sending, receiving)

    async def _send(self, reader: asyncio.StreamReader) -> None:
        while data := await reader.read(PIECE):
            self._tls.write(data)
            await self._flush()
        with suppress(ssl.SSLError):  # do not wait for the client's close_notify
            self._tls.unwrap()
        await self._flush()

    async def _receive(self, writer: asyncio.StreamWriter) -> None:
        """Returns when the client disconnects. It may half-close the connection before that."""
        with suppress(ssl.SSLError):
            while data := await self._step(lambda: self._tls.read(PIECE)):
                writer.write(data)
                await writer.drain()
            writer.write_eof()
        while await self._reader.read(PIECE):
            pass

    async def _step[T](self, step: Callable[[], T]) -> T:
        """Repeats a step of OpenSSL until it has enough bytes from the client."""
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                await self._flush()
                data = await self._reader.read(PIECE)
                self._incoming.write(data) if data else self._incoming.write_eof()
            except ssl.SSLError:
                await self._flush()  # sends the TLS alert
                raise
            else:
                await self._flush()
                return result

    async def _flush(self) -> None:
        if self._outgoing.pending:
            self._writer.write(self._outgoing.read())
            await self._writer.drain()
