"""Runs `Images.Solve`, and responds to the node's requests.

The caller's thread reads the node's messages. Each request gets a thread of its own, so a large context does not delay a
secret or the progress. These threads wait while gRPC has enough to send.
"""

import os
import queue
import socket
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import as_text
from swarm.v1.builds_pb2 import BuildInput, BuildOptions, BuildOutput, ListFiles

from orchestrator.client.builds.directories import ContextDirectory, list_files, list_messages, read_files

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import ImagesStub
    from swarm.v1.types_pb2 import LoginSpec

    from orchestrator.client.caller import Caller

_QUEUED = 4  # messages that wait for gRPC
_SSH_PIECE = 1 << 16
_SSH_TIMEOUT = 10.0  # seconds for an agent to accept a connection
_FOR_CALLER = ("step", "warning", "result", "files")


@dataclass(frozen=True)
class Offer:
    """What the node may ask for."""

    directories: Mapping[str, ContextDirectory | None] = field(default_factory=dict)  # by context; None is an empty one
    archive: Iterable[bytes] = ()  # the main context, if it is `archive:`
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    ssh_agents: Mapping[str, str] = field(default_factory=dict)  # the path of each one's socket
    login: Callable[[str], LoginSpec | None] = lambda _registry: None


class Transferred(NamedTuple):
    """The node has received the files of a context that had changed."""

    context: str
    files: int
    size_bytes: int


def solve(
    images: Caller[ImagesStub], options: BuildOptions, offer: Offer, now_ns: Callable[[], int] = time.time_ns
) -> Generator[BuildOutput | Transferred]:
    """Yields the build's progress, files and result. Closing the generator cancels the build. Raises SwarmError."""
    responder = _Responder(offer, now_ns)
    try:
        outputs = images.send_stream(lambda stub: stub.Solve, responder.inputs(options), timeout=None)
        with closing(outputs):
            for output in outputs:
                if output.WhichOneof("part") in _FOR_CALLER:
                    yield output
                elif transferred := responder.handle(output):
                    yield transferred
    finally:
        responder.close()


@dataclass
class _Channel:
    inbox: queue.SimpleQueue[BuildOutput | None] = field(default_factory=queue.SimpleQueue)  # None: it is closed
    is_closed: bool = False
    transferred: Transferred | None = None

    def close(self) -> None:
        self.is_closed = True
        self.inbox.put(None)


class _Responder:
    def __init__(self, offer: Offer, now_ns: Callable[[], int]) -> None:
        self._offer, self._now_ns = offer, now_ns
        self._channels: dict[int, _Channel] = {}
        self._outbox: queue.SimpleQueue[BuildInput | None] = queue.SimpleQueue()
        self._room = threading.Semaphore(_QUEUED)

    def inputs(self, options: BuildOptions) -> Iterator[BuildInput]:
        """Yields the messages for the node, the options first. gRPC reads this on a thread of its own."""
        yield BuildInput(options=options)
        for message in iter(self._outbox.get, None):
            self._room.release()
            yield message

    def handle(self, output: BuildOutput) -> Transferred | None:
        channel = self._channels.get(output.channel)
        if output.close:
            if channel is None:
                return None
            self._channels.pop(output.channel).close()
            return channel.transferred
        if channel is None:
            channel = self._channels[output.channel] = _Channel()
            threading.Thread(target=self._respond, args=(output, channel), name="build", daemon=True).start()
        else:
            channel.inbox.put(output)
        return None

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()
        self._room.release(len(self._channels) + 1)
        self._outbox.put(None)

    def _respond(self, request: BuildOutput, channel: _Channel) -> None:
        with closing(self._or_error(request, channel)) as responses:
            for response in responses:
                if channel.is_closed:
                    return
                response.channel = request.channel
                self._room.acquire()
                self._outbox.put(response)

    def _or_error(self, request: BuildOutput, channel: _Channel) -> Generator[BuildInput]:
        try:
            for response in self._responses(request, channel):
                yield _smallest(response) if request.accepts_frames else response
        except OSError as error:
            name = os.fsdecode(error.filename or "the build context")
            yield BuildInput(error=as_text(f"{name} cannot be read: {error.strerror}"))
        except Exception as error:  # noqa: BLE001 – otherwise the node would wait for this thread
            yield BuildInput(error=as_text(str(error) or repr(error)))

    def _responses(self, request: BuildOutput, channel: _Channel) -> Iterator[BuildInput]:
        offer = self._offer
        match request.WhichOneof("part"):
            case "list_files":
                yield from self._files(request.list_files, channel)
                return
            case "read_archive":
                yield from (BuildInput(data=data) for data in offer.archive)
            case "get_secret" if request.get_secret in offer.secrets:
                yield BuildInput(data=offer.secrets[request.get_secret])
            case "get_login" if login := offer.login(request.get_login):
                yield BuildInput(login=login)
            case "connect_ssh" if request.connect_ssh in offer.ssh_agents:
                yield from _agent_responses(offer.ssh_agents[request.connect_ssh], channel)
        yield BuildInput(end=True)

    def _files(self, request: ListFiles, channel: _Channel) -> Iterator[BuildInput]:
        if request.context not in self._offer.directories:
            raise InvalidArgument(f"there is no build context {request.context!r}; add it with --build-context")
        directory = self._offer.directories[request.context]
        if directory is None:
            yield BuildInput(end=True)
            return
        directories = list_files(directory, [os.fsdecode(pattern) for pattern in request.patterns], self._now_ns())
        for files in list_messages(directories, set(request.known_directories)):
            yield BuildInput(files=files)
        yield BuildInput(end=True)
        listed = [entry for entries in directories for entry in entries]
        count = size = 0
        for message in iter(channel.inbox.get, None):
            wanted = message.read_files
            for contents in read_files(directory.root, listed, wanted.files, only_digests=wanted.only_digests):
                size += sum(len(part.data) for part in contents.parts)
                yield BuildInput(contents=contents)
            if not wanted.only_digests:
                count += len(wanted.files)
                channel.transferred = Transferred(request.context, count, size)
            yield BuildInput(end=True)


def _smallest(message: BuildInput) -> BuildInput:
    """The message in a frame, unless compression does not help."""
    from swarm.rpc.frames import compressed  # loads zstd

    plain = message.SerializeToString()
    frame = compressed(plain, level=1)  # the fastest, because the node may be on this host
    return BuildInput(frame=frame) if len(frame) < len(plain) else message


def _agent_responses(path: str, channel: _Channel) -> Iterator[BuildInput]:
    with socket.socket(socket.AF_UNIX) as agent:
        try:
            agent.settimeout(_SSH_TIMEOUT)
            agent.connect(path)
            agent.settimeout(None)  # it may ask the user to confirm
        except OSError as error:
            raise InvalidArgument(f"the SSH agent at {path} does not respond: {error.strerror or error}") from error

        def send_requests() -> None:
            with suppress(OSError):
                for request in iter(channel.inbox.get, None):
                    agent.sendall(request.data)
                agent.shutdown(socket.SHUT_RDWR)

        threading.Thread(target=send_requests, name="build", daemon=True).start()
        yield BuildInput(data=b"")
        with suppress(OSError):
            while data := agent.recv(_SSH_PIECE):
                yield BuildInput(data=data)
