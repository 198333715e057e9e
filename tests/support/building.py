"""Builds with an image store directly, without gRPC."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarm.v1.builds_pb2 import BuildOptions, BuildOutput, StepProgress
from swarm.v1.types_pb2 import LoginSpec

from agent.images.build.client import ContextFiles, OnTransfer
from agent.images.store import BuildahImages


@dataclass
class LocalClient:
    """A `BuildClient` whose contexts are directories of this machine. It ignores no files."""

    directories: Mapping[str, Path]
    secrets: Mapping[str, bytes] = field(default_factory=dict)
    logins: Mapping[str, LoginSpec] = field(default_factory=dict)
    agents: Mapping[str, Path] = field(default_factory=dict)
    asked: list[object] = field(default_factory=list)

    @asynccontextmanager
    async def context(
        self, name: str, patterns: Sequence[str], on_transfer: OnTransfer | None = None
    ) -> AsyncIterator[ContextFiles]:
        self.asked.append((name, list(patterns)))
        yield ContextFiles(self.directories[name])

    async def secret(self, secret_id: str) -> bytes | None:
        return self.secrets.get(secret_id)

    async def login(self, registry: str) -> LoginSpec | None:
        self.asked.append(registry)
        return self.logins.get(registry)

    @asynccontextmanager
    async def ssh_agent(self, agent_id: str) -> AsyncIterator[Path | None]:
        yield self.agents.get(agent_id)


@dataclass
class Built:
    messages: list[BuildOutput]

    @property
    def image_id(self) -> str:
        return self.messages[-1].result.image_id

    @property
    def output(self) -> str:
        return b"".join(message.step.output for message in self.messages).decode(errors="replace")

    @property
    def files(self) -> bytes:
        return b"".join(message.files for message in self.messages)

    @property
    def executed(self) -> list[str]:
        """The instructions that were not cached."""
        titles = {message.step.number: message.step.title for message in self.messages if message.step.title}
        done = [
            titles[message.step.number] for message in self.messages if message.step.state == StepProgress.STATE_DONE
        ]
        return [title.partition("] ")[2] for title in done if title.startswith("[") and "[internal]" not in title]


def options_for(directory: Path, **options: Any) -> BuildOptions:
    """For the file `Dockerfile` of a context."""
    contexts = {"": "client:test", **options.pop("contexts", {})}
    return BuildOptions(
        dockerfile=(directory / "Dockerfile").read_bytes(), file="Dockerfile", contexts=contexts, **options
    )


async def build_with(
    images: BuildahImages,
    directory: Path,
    client: LocalClient | None = None,
    network: Path | None = None,
    **options: Any,
) -> Built:
    """`options` are fields of `BuildOptions`."""
    building = images.builder.build(options_for(directory, **options), client or LocalClient({"": directory}), network)
    async with aclosing(building) as messages:
        return Built([message async for message in messages])
