"""Runs one build on a node and shows its progress on stderr."""

import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager

from swarm.basics.errors import SwarmError, Unavailable
from swarm.v1.builds_pb2 import BuildOutput, BuildResult
lazy from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.cli.builds.inputs import ImageBuild, prepared
from orchestrator.cli.builds.progress import BuildDisplay
from orchestrator.cli.formatting import output
from orchestrator.client.builds.solving import Transferred, solve
from orchestrator.wording.words import size
lazy from orchestrator.cli.builds.exports import export
lazy from orchestrator.client.caller import Caller
lazy from orchestrator.client.session import Session


@contextmanager
def noting_cancellation() -> Iterator[None]:
    """Says so if Ctrl-C ends the block. Only the main thread gets the interrupt, so parallel builds print one line."""
    try:
        yield
    except KeyboardInterrupt:
        output.note("The build was cancelled")
        raise


def build_image(
    client: Session,
    build: ImageBuild,
    *,
    progress: str = "auto",
    images: Caller[ImagesStub] | None = None,
    label: str = "",
) -> BuildResult:
    """Builds on the node of `images`, or on the usual one. `label` goes before each line of progress.

    Raises SwarmError. If a step failed, its last output is shown first, also if `progress` is "quiet"."""

    def show(line: str) -> None:
        if progress != "quiet":
            output.note(f"{label} {line}" if label else line)

    steps, result = BuildDisplay(shutil.get_terminal_size().columns - len(label) - bool(label)), BuildResult()
    with noting_cancellation(), prepared(build) as (options, offer):
        images = images or client.images()
        try:
            with closing(solve(images, options, offer)) as events:
                files = _files(events, steps, show, result)
                if build.output is not None:
                    export(files, build.output)
                for _ in files:
                    pass
        except SwarmError:
            for line in steps.failure():
                output.note(line)
            raise
    return result


def _files(
    events: Iterable[BuildOutput | Transferred], steps: BuildDisplay, show: Callable[[str], None], result: BuildResult
) -> Iterator[bytes]:
    """Shows the progress, yields the exported archive, and fills `result`."""
    is_complete = False
    for event in events:
        if isinstance(event, Transferred):
            show(_describe(event))
        elif event.HasField("step"):
            for line in steps.lines(event.step, time.monotonic()):
                show(line)
        elif event.HasField("warning"):
            show(f"Warning: {event.warning}")
        elif event.HasField("result"):
            result.CopyFrom(event.result)
            is_complete = True
        elif event.files:
            yield event.files
    if not is_complete:
        raise Unavailable("the node ended the build without a result; build again")


def _describe(sent: Transferred) -> str:
    files = "1 file" if sent.files == 1 else f"{sent.files:,} files"
    return f"Sent {files} ({size(sent.size_bytes)}) of the {f'context {sent.context}' if sent.context else 'build context'}"
