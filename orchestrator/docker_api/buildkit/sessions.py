"""Sessions: connections on which we call the client of a build."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

import grpc
from swarm.basics.errors import FailedPrecondition, Unavailable, from_rpc
from swarm.buildkit import ssh_pb2 as ssh
from swarm.buildkit.secrets_pb2 import GetSecretRequest
from swarm.buildkit.secrets_pb2_grpc import SecretsStub
from swarm.buildkit.session_pb2 import BytesMessage, CredentialsRequest
from swarm.buildkit.session_pb2_grpc import AuthStub, FileSendStub, FileSyncStub
from swarm.buildkit.ssh_pb2_grpc import SSHStub
from swarm.buildkit.upload_pb2_grpc import UploadStub
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.http.messages import Stream
from swarm.specs.images.registries import PUBLIC_HOST, PUBLIC_REGISTRY
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.docker.buildkit.frontend import TAR
from orchestrator.docker_api.buildkit import exports
from orchestrator.docker_api.buildkit.directories import Listing
from orchestrator.docker_api.buildkit.tunnels import calling

SESSION_TIMEOUT = 10.0  # seconds for a client to open its session
CALL_TIMEOUT = 60.0  # seconds; the user may have to unlock the credential store
_NOTHING = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED)
CLIENT = "the client of the build"
_SEND_FILE = "/moby.filesync.v1.FileSend/DiffCopy"  # its stub sends packets


class BuildSession:
    """Calls the client of a build. `key` is the same in all sessions about one directory of one client."""

    def __init__(self, channel: grpc.aio.Channel, key: str) -> None:
        self._channel, self.key = channel, key

    @contextmanager
    def listing(self, directory: str, *, only: Sequence[str], without: Sequence[str] = ()) -> Iterator[Listing]:
        """Asks the client for the files of a directory.

        `only` has patterns as in COPY; none stands for all files. `without` has patterns as in a `.dockerignore`."""
        choice = {"dir-name": [directory], "followpaths": only, "exclude-patterns": without}
        with _ending(FileSyncStub(self._channel).DiffCopy(metadata=_metadata(choice))) as call:
            yield Listing(call)

    async def uploaded(self, path: str) -> AsyncGenerator[bytes]:
        """The archive that the client got on its standard input. Raises SwarmError."""
        with _ending(UploadStub(self._channel).Pull(iter(()), metadata=(("urlpath", path),))) as call:
            async for message in call:
                yield message.data

    async def export(self, kind: str, archive: AsyncIterator[bytes]) -> None:
        """Sends the files of a tar archive to the client's `--output`. Raises SwarmError."""
        if kind == TAR:
            method: Any = self._channel.stream_stream(_SEND_FILE, BytesMessage.SerializeToString)
            with _ending(method()) as call:
                await exports.send_archive(call, archive)
        else:
            with _ending(FileSendStub(self._channel).DiffCopy()) as call:
                await exports.send_directory(call, archive)

    async def has_agent(self, name: str) -> bool:
        """Whether the client got this SSH agent with `--ssh`."""
        try:
            await SSHStub(self._channel).CheckAgent(ssh.CheckAgentRequest(ID=name), timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError:
            return False
        return True

    async def agent(self, name: str, requests: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
        """One connection to an SSH agent. Yields its responses. Raises SwarmError."""

        async def pass_on(call: Any) -> None:
            async for data in requests:
                await call.write(ssh.BytesMessage(data=data))

        with _ending(SSHStub(self._channel).ForwardAgent(metadata=(("buildkit.ssh.id", name),))) as call:
            passing = asyncio.create_task(pass_on(call))
            try:
                async for message in call:
                    yield message.data
            finally:
                await cancel_and_wait(passing)

    async def login(self, registry: str) -> LoginSpec | None:
        """The user's credentials for a registry. None if there are none, or if the client withholds them."""
        host = PUBLIC_HOST if registry == PUBLIC_REGISTRY else registry
        try:
            found = await AuthStub(self._channel).Credentials(CredentialsRequest(Host=host), timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError:
            return None
        if not found.Secret:
            return None
        return LoginSpec(name=registry, username=found.Username or IDENTITY_TOKEN, password=found.Secret)

    async def secret(self, name: str) -> bytes | None:
        """Asks the client for a secret. None if the client did not get it with `--secret`. Raises SwarmError."""
        try:
            return (await SecretsStub(self._channel).GetSecret(GetSecretRequest(ID=name), timeout=CALL_TIMEOUT)).data
        except grpc.aio.AioRpcError as error:
            if error.code() in _NOTHING:
                return None
            raise from_rpc(error, CLIENT) from error


class BuildSessions:
    """The open sessions, by the id that the client chose."""

    def __init__(self) -> None:
        self._known: dict[str, asyncio.Future[BuildSession]] = {}

    async def hold(self, id_: str, key: str, stream: Stream) -> None:
        """Keeps a session until its connection closes."""
        async with calling(stream) as (channel, connection):
            future = self._future(id_)
            if not future.done():
                future.set_result(BuildSession(channel, key))
            try:
                await asyncio.wait([connection])
            finally:
                self._known.pop(id_, None)

    async def get(self, id_: str) -> BuildSession:
        """Waits for a session that the client is still opening. Raises Unavailable."""
        try:
            async with asyncio.timeout(SESSION_TIMEOUT):
                return await asyncio.shield(self._future(id_))
        except TimeoutError:
            self._known.pop(id_, None)
            raise Unavailable("the client has not opened the session that its build needs") from None

    def _future(self, id_: str) -> asyncio.Future[BuildSession]:
        return self._known.setdefault(id_, asyncio.Future())


@contextmanager
def _ending(call: Any) -> Iterator[Any]:
    """Ends a call of the client with the block, and turns its failure into a SwarmError."""
    try:
        yield call
    except grpc.aio.AioRpcError as error:
        if error.code() == grpc.StatusCode.UNKNOWN:  # the client's own error, about a file
            raise FailedPrecondition(f"{CLIENT} failed: {error.details()}") from error
        raise from_rpc(error, CLIENT) from error
    finally:
        call.cancel()


def _metadata(values: Mapping[str, Sequence[str]]) -> tuple[tuple[str, str], ...]:
    """Turns the values into gRPC headers.

    Headers are printable ASCII. If a value is not, all of its key are encoded, and another header says so."""
    found: list[tuple[str, str]] = []
    for key, texts in values.items():
        plain = all(text.isascii() and text.isprintable() for text in texts)
        found += [(key, text if plain else quote(text, safe="", errors="surrogateescape")) for text in texts]
        found += [] if plain else [(f"{key}-encoded", "1")]
    return tuple(found)
