"""Serves `Images.Solve`: connects the builder with the client, and pushes the image afterwards."""

import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, nullcontext
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.builds.limits import MAX_CONTEXT_BYTES
from swarm.rpc.streams import first_of
from swarm.specs.images.references import registry_of
from swarm.v1.builds_pb2 import BuildInput, BuildOptions, BuildOutput, BuildResult, StepProgress
from swarm.v1.node_pb2 import ImageProgress

from agent.host.disk import scratch
from agent.images import confined
from agent.images.build.client import BuildClient
from agent.images.build.files.dockerfiles import take_dockerfile
from agent.images.build.files.ignoring import apply_ignore_file
from agent.images.build.graph import MAIN_CONTEXT
from agent.images.build.interface import BuildingStore
from agent.images.build.transfer.conversation import Conversation
from agent.images.build.transfer.remote_client import RemoteClient
from agent.images.registry.credentials import auth_of
from agent.services import archives

ARCHIVE = "archive:"
_LONG_DIGEST = re.compile(r"sha256:([0-9a-f]{12})[0-9a-f]{52}")


@dataclass(frozen=True)
class Builds:
    """Serves the build calls of clients.

    See `ImagesService` for `emit` and `network`. `push` takes a reference and its credentials."""

    images: BuildingStore
    uploads: Path
    emit: Callable[[str, str, str], Awaitable[None]]
    network: Callable[[str], AbstractAsyncContextManager[Path | None]]
    push: Callable[[str, str], AsyncIterator[ImageProgress]]

    async def solve(self, requests: AsyncIterator[BuildInput]) -> AsyncGenerator[BuildOutput]:
        options = (await first_of(requests, "options")).options
        if options.push and (not options.tags or options.output != BuildOptions.OUTPUT_IMAGE):
            raise InvalidArgument("only an image with a name can be pushed; give it one with --tag")
        conversation = Conversation(requests)
        async with aclosing(conversation.run(lambda: self._converse(options, conversation))) as outputs:
            async for output in outputs:
                yield output

    async def _converse(self, options: BuildOptions, conversation: Conversation) -> None:
        result, steps = BuildResult(), 0
        async with AsyncExitStack() as stack:
            unpacked = {}
            for name in [name for name, source in options.contexts.items() if source == ARCHIVE]:
                directory = await stack.enter_async_context(scratch(self.uploads))
                with conversation.channel("the build context") as channel:
                    request = BuildOutput(read_archive=name, accepts_frames=True)
                    root = await _unpack(channel.ask(request, "data"), directory)
                if name == MAIN_CONTEXT:
                    await take_dockerfile(root, options)
                await apply_ignore_file(root, options.file if name == MAIN_CONTEXT else "")
                unpacked[name] = root
            client = RemoteClient(conversation, options, unpacked, self.images.builder.contexts, self.uploads)
            async with aclosing(self._build(options, client)) as outputs:
                async for output in outputs:
                    if output.HasField("result"):
                        result = output.result
                    else:
                        steps = max(steps, output.step.number)
                        await conversation.send(output)
        for number, tag in enumerate(options.tags if options.push else (), steps + 1):
            result.digests.append(await self._push(tag, number, client, conversation))
            result.digest = result.digests[0]
        await conversation.send(BuildOutput(result=result))

    async def _build(self, options: BuildOptions, client: BuildClient) -> AsyncGenerator[BuildOutput]:
        """Runs the builder in the network that the options name. Does not push."""
        async with (
            self.network(options.network) if options.network else nullcontext() as network,
            aclosing(self.images.builder.build(options, client, network)) as outputs,
        ):
            async for output in outputs:
                if output.result.image_id and options.HasField("limits"):
                    await self.images.teams.note_sender(options.limits.images, output.result.image_id)
                if output.result.image_id:
                    for tag in options.tags:
                        await self.emit("tag", output.result.image_id, tag)
                yield output

    async def _push(self, tag: str, number: int, client: BuildClient, conversation: Conversation) -> str:
        """Shows the push as the step `number`. Returns the digest in the registry."""
        reference, digest = (await self.images.require(tag)).reference, ""
        await conversation.send(BuildOutput(step=StepProgress(number=number, title=f"pushing {reference}")))
        try:
            registry = registry_of(reference)
            login = await client.login(registry)
            async for message in self.push(tag, auth_of([login] if login else [], registry)):
                digest = message.digest
                line = message.line if digest else _LONG_DIGEST.sub(r"\1", message.line)
                await conversation.send(BuildOutput(step=StepProgress(number=number, output=f"{line}\n".encode())))
        except SwarmError as error:
            failed = StepProgress(number=number, state=StepProgress.STATE_FAILED, error=str(error))
            await conversation.send(BuildOutput(step=failed))
            raise
        await conversation.send(BuildOutput(step=StepProgress(number=number, state=StepProgress.STATE_DONE)))
        return digest


async def _unpack(pieces: AsyncIterator[bytes], directory: Path) -> Path:
    """Unpacks an uploaded context below the empty `directory`, and returns its root."""
    archive, root = directory / "context.tar", directory / "root"
    await archives.receive(pieces, archive, MAX_CONTEXT_BYTES)
    root.mkdir()
    unpacked = await confined.unpack_context(archive, root)
    archive.unlink()
    return unpacked
