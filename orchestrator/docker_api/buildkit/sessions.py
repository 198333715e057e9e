"""Sessions: connections on which we call the client of a build."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from urllib.parse import quote

import grpc
from swarm.buildkit.secrets_pb2 import GetSecretRequest
from swarm.buildkit.secrets_pb2_grpc import SecretsStub
from swarm.buildkit.session_pb2 import CredentialsRequest
from swarm.buildkit.session_pb2_grpc import AuthStub, FileSyncStub
from swarm.buildkit.upload_pb2_grpc import UploadStub
from swarm.errors import Unavailable, from_rpc
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.http.messages import Stream
from swarm.specs.registries import PUBLIC_REGISTRY
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.docker_api.buildkit import directories
from orchestrator.docker_api.buildkit.tunnels import calling

SESSION_TIMEOUT = 10.0  # seconds for a client to open its session
CALL_TIMEOUT = 60.0  # seconds; the user may have to unlock the credential store
_PUBLIC_HOST = "registry-1.docker.io"  # the clients' name of Docker Hub
_NOTHING = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED)
CLIENT = "the client of the build"


class Session:
    """Fetches files, credentials and secrets from the client of a build."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    def archive(
        self, directory: str, *, without: Iterable[str] = (), only: Iterable[str] = ()
    ) -> AsyncGenerator[bytes, None]:
        """A directory of the client as tar. `without` has patterns as in a `.dockerignore`. Raises SwarmError."""
        choice = {"dir-name": [directory], "exclude-patterns": [*without], "followpaths": [*only]}
        return directories.archive(FileSyncStub(self._channel).DiffCopy(metadata=_metadata(choice)))

    async def uploaded(self, path: str) -> AsyncGenerator[bytes, None]:
        """The archive that the client got on its standard input. Raises SwarmError."""
        call = UploadStub(self._channel).Pull(iter(()), metadata=(("urlpath", path),))
        try:
            async for message in call:
                yield message.data
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, CLIENT) from error
        finally:
            call.cancel()

    async def login(self, registry: str) -> LoginSpec | None:
        """The user's credentials for a registry. None if there are none, or if the client withholds them."""
        host = _PUBLIC_HOST if registry == PUBLIC_REGISTRY else registry
        try:
            found = await AuthStub(self._channel).Credentials(CredentialsRequest(Host=host), timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError:
            return None
        if not found.Secret:
            return None
        return LoginSpec(name=registry, username=found.Username or IDENTITY_TOKEN, password=found.Secret)

    async def secret(self, name: str) -> bytes | None:
        """None if the client did not get it with `--secret`. Raises SwarmError."""
        try:
            return (await SecretsStub(self._channel).GetSecret(GetSecretRequest(ID=name), timeout=CALL_TIMEOUT)).data
        except grpc.aio.AioRpcError as error:
            if error.code() in _NOTHING:
                return None
            raise from_rpc(error, CLIENT) from error


class Sessions:
    """The open sessions, by the id that the client chose."""

    def __init__(self) -> None:
        self._known: dict[str, asyncio.Future[Session]] = {}

    async def hold(self, id_: str, stream: Stream) -> None:
        """Keeps a session until its connection closes."""
        async with calling(stream) as (channel, connection):
            future = self._future(id_)
            if not future.done():
                future.set_result(Session(channel))
            try:
                await asyncio.wait([connection])
            finally:
                self._known.pop(id_, None)

    async def get(self, id_: str) -> Session:
        """Waits for a session that the client is still opening. Raises Unavailable."""
        try:
            async with asyncio.timeout(SESSION_TIMEOUT):
                return await asyncio.shield(self._future(id_))
        except TimeoutError:
            self._known.pop(id_, None)
            raise Unavailable("the client has not opened the session that its build needs") from None

    def _future(self, id_: str) -> asyncio.Future[Session]:
        return self._known.setdefault(id_, asyncio.Future())


def _metadata(values: Mapping[str, Sequence[str]]) -> tuple[tuple[str, str], ...]:
    """Headers are ASCII. If a value is not, all of its key are encoded, and another header says so."""
    found: list[tuple[str, str]] = []
    for key, texts in values.items():
        plain = all(text.isascii() for text in texts)
        found += [(key, text if plain else quote(text, safe="")) for text in texts]
        found += [] if plain else [(f"{key}-encoded", "1")]
    return tuple(found)
