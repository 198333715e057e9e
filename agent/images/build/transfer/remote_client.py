"""The `BuildClient` of a `Solve` call."""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, InvalidArgument, Unavailable
from swarm.builds.limits import MAX_SECRET_BYTES
from swarm.concurrency.cancellation import run_shielded
from swarm.specs.images.registries import registry_name
from swarm.v1.builds_pb2 import BuildOptions, BuildOutput, ListFiles, ReadFiles
from swarm.v1.types_pb2 import LoginSpec

from agent.host.disk import disk_error, scratch
from agent.images.build.client import ContextFiles, OnTransfer
from agent.images.build.transfer import ssh_agents
from agent.images.build.transfer.conversation import Channel, Conversation
from agent.images.build.transfer.kept import KeptContexts
from agent.images.build.transfer.listing import IncomingList
from agent.images.build.transfer.mirror import Mirror


class RemoteClient:
    """The client of a build, at the other end of its stream.

    `unpacked` has the directories of the contexts that came as archives."""

    def __init__(
        self,
        conversation: Conversation,
        options: BuildOptions,
        unpacked: Mapping[str, Path],
        kept: KeptContexts,
        temporary: Path,
    ) -> None:
        self._conversation, self._contexts, self._unpacked = conversation, options.contexts, unpacked
        self._ignore_times, self._lists_all_files = options.ignore_times, options.lists_all_files
        self._kept, self._temporary = kept, temporary
        self._logins: dict[str, LoginSpec | None] = {}

    @asynccontextmanager
    async def context(
        self, name: str, patterns: Sequence[str], on_transfer: OnTransfer | None = None
    ) -> AsyncIterator[ContextFiles]:
        if name in self._unpacked:
            yield ContextFiles(self._unpacked[name])
            return
        subject = f"the build context {name!r}" if name else "the build context"
        if not self._contexts.get(name, "").startswith("client:"):
            raise InvalidArgument(f"the Dockerfile needs files of {subject}, but this build has none")
        async with self._kept.reserve(self._contexts[name].removeprefix("client:")) as mirror:
            with self._conversation.channel(subject) as channel:
                request = ListFiles(context=name, patterns=map(os.fsencode, patterns))
                try:
                    await self._update(mirror, channel, request, on_transfer)
                except OSError as error:
                    raise disk_error(error, mirror.root) from error
            yield ContextFiles(mirror.root, mirror.identity)

    async def _update(
        self, mirror: Mirror, channel: Channel, request: ListFiles, on_transfer: OnTransfer | None
    ) -> None:
        if self._lists_all_files:
            incoming = IncomingList(b"", self._kept.limits)
        else:
            incoming = await asyncio.to_thread(mirror.incoming_list)
        request.known_directories.extend(incoming.hints)
        async for files in channel.ask(BuildOutput(list_files=request, accepts_frames=True), "files"):
            incoming.add(files)
        async with self._kept.updating(mirror) as siblings:
            listing = bytes(incoming.listing)
            await run_shielded(asyncio.to_thread(mirror.begin, listing, siblings, ignore_times=self._ignore_times))
            try:
                if mirror.similar:
                    await self._compare(mirror, channel)
                if mirror.wanted:
                    await _receive(mirror, channel, on_transfer)
            except asyncio.CancelledError, DeadlineExceeded, Unavailable:
                with suppress(OSError):  # then the copy is removed
                    await run_shielded(asyncio.to_thread(mirror.finish_early))
                raise
            await run_shielded(asyncio.to_thread(mirror.finish))

    async def _compare(self, mirror: Mirror, channel: Channel) -> None:
        await channel.send(BuildOutput(read_files=ReadFiles(files=mirror.similar, only_digests=True)))
        own = await self._kept.digests.of_files(mirror.root, mirror.similar.values())  # while the client hashes too
        while (contents := await channel.receive("contents")) is not None:
            await run_shielded(asyncio.to_thread(mirror.keep_equal, contents, own))
        await run_shielded(asyncio.to_thread(mirror.remove_unequal))

    async def secret(self, secret_id: str) -> bytes | None:
        found: bytes | None = None
        with self._conversation.channel(f"the secret {secret_id!r}") as channel:
            async for data in channel.ask(BuildOutput(get_secret=secret_id), "data"):
                found = (found or b"") + data
                if len(found) > MAX_SECRET_BYTES:
                    raise InvalidArgument(f"the secret {secret_id!r} is larger than {MAX_SECRET_BYTES >> 10} KiB")
        return found

    async def login(self, registry: str) -> LoginSpec | None:
        if registry not in self._logins:  # a credential helper may ask the user each time
            found = None
            with self._conversation.channel(f"the login for {registry}") as channel:
                async for login in channel.ask(BuildOutput(get_login=registry), "login"):
                    found = LoginSpec(name=registry_name(registry), username=login.username, password=login.password)
            self._logins[registry] = found
        return self._logins[registry]

    @asynccontextmanager
    async def ssh_agent(self, agent_id: str) -> AsyncIterator[Path | None]:
        if not await ssh_agents.has_agent(self._conversation, agent_id):
            yield None
            return
        async with (
            scratch(self._temporary) as directory,
            ssh_agents.forwarded(self._conversation, agent_id, directory) as socket,
        ):
            yield socket


async def _receive(mirror: Mirror, channel: Channel, on_transfer: OnTransfer | None) -> None:
    reading = BuildOutput(read_files=ReadFiles(files=sorted(mirror.wanted)))
    async for contents in channel.ask(reading, "contents"):
        await run_shielded(asyncio.to_thread(mirror.write, contents))
        if on_transfer is not None:
            await on_transfer(mirror.received_bytes, mirror.wanted_bytes)
