"""What a build refuses before any step runs, and which files it reads."""

from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Location
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.build import graph
from agent.images.build.client import ContextFiles
from agent.images.build.execution import Execution, SourceDigests
from agent.images.build.files.digests import Digests
from agent.images.build.progress import BuildReporter
from agent.images.build.snapshots import MAX_LAYERS, BuildSnapshot, BuildWorkspace
from agent.images.build.sources import BuildSources


async def test_too_many_layers_are_refused_before_the_first_step() -> None:
    tree: graph.Tree = graph.Scratch()
    sources = SimpleNamespace(snapshots={tree: BuildSnapshot(layers=MAX_LAYERS - 2)})
    for line in range(2, 7):
        tree = graph.Step(tree, graph.Copy((), "/"), Location("Dockerfile", line), "COPY")
    execution = Execution(None, None, None, sources, None, progress=None, fresh=(), scope="")  # it cannot run a step
    with pytest.raises(InvalidArgument, match=f"Dockerfile:4: a stage can have at most {MAX_LAYERS} layers"):
        await execution.snapshot_of(tree)


async def test_a_context_is_read_once_for_each_identity_and_selection(tmp_path: Path) -> None:
    digests = SourceDigests(Digests())

    async def digest(identity: str, content: str, pattern: str = ".") -> str:
        (tmp_path / "file").write_text(content)
        client = SimpleNamespace(context=lambda *_: nullcontext(ContextFiles(tmp_path, identity)))
        options, workspace = BuildOptions(contexts={"": "client:key"}), BuildWorkspace(tmp_path, None)
        sources = BuildSources(options, client, workspace, BuildReporter(), AsyncExitStack())
        await sources.fetch(graph.Context())
        return await digests.of_copy(sources, graph.Copy((graph.Selection(graph.Context(), pattern),), "/"))

    first = await digest("one", "a")
    assert await digest("one", "not read") == first
    assert await digest("one", "a", "file") != first
    assert await digest("two", "b") != first
    assert await digest("", "a") == first != await digest("", "b")
