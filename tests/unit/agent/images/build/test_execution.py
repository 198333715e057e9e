"""What a build refuses before any step runs."""

from types import SimpleNamespace

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Location

from agent.images.build import graph
from agent.images.build.execution import Execution
from agent.images.build.snapshots import MAX_LAYERS, BuildSnapshot


async def test_too_many_layers_are_refused_before_the_first_step() -> None:
    tree: graph.Tree = graph.Scratch()
    sources = SimpleNamespace(snapshots={tree: BuildSnapshot(layers=MAX_LAYERS - 2)})
    for line in range(2, 7):
        tree = graph.Step(tree, graph.Copy((), "/"), Location("Dockerfile", line), "COPY")
    execution = Execution(None, None, None, sources, None, progress=None, fresh=(), scope="")  # it cannot run a step
    with pytest.raises(InvalidArgument, match=f"Dockerfile:4: a stage can have at most {MAX_LAYERS} layers"):
        await execution.snapshot_of(tree)
