"""`swarmctl stack follow-images`."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.specs.syntax.quantities import duration
from swarm.v1.control_pb2 import RemoveRequest
from swarm.v1.sources_pb2 import ImagePolicy, SourceSpec

from orchestrator.cli.commands.source.managing import SOURCES, show_images, source_named
from orchestrator.cli.commands.stack.files import StackName
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.cli.startup.lazy import takes
from orchestrator.stacks.model import short_name


@dataclass
class ImageFlags:
    release: Annotated[bool, typer.Option("--release", help="Release new images (default: only notify)")] = False
    min_age: Annotated[
        str, typer.Option("--min-age", metavar="DURATION", help="Wait until the tag has kept its image this long")
    ] = "0s"
    service: Annotated[
        list[str] | None, typer.Option("--service", metavar="NAME", help="Follow only this service of the stack")
    ] = None
    interval: Annotated[str, typer.Option("--interval", metavar="DURATION", help="Time between two polls")] = "1h"
    off: Annotated[bool, typer.Option("--off", help="Stop following the images")] = False


@takes(ImageFlags)
def follow_images(context: typer.Context, name: StackName, *, options: ImageFlags) -> None:
    """Notify or release when the tags of a stack's images get new digests.

    Run it again to replace the options. `swarmctl source` shows and pauses what is followed.
    """
    if options.off and options != ImageFlags(off=True):
        raise InvalidArgument("--off cannot be combined with other options")
    policy = ImagePolicy(
        release=options.release,
        min_age=duration(options.min_age, "--min-age"),
        interval=duration(options.interval, "--interval"),
        services=[short_name(each.removeprefix(f"{name}_")) for each in options.service or ()],
    )

    def replace(spec: SourceSpec) -> None:
        policy.generation = max(spec.images.generation, source.status.images_generation) + 1
        spec.images.CopyFrom(policy)

    managers = session(context).control()
    source = source_named(managers, name)
    if options.off:
        if not source.spec.HasField("images"):
            raise NotFound(f'stack "{name}" does not follow its images')
        if source.spec.url:
            SOURCES.change(managers, source.id, lambda spec: spec.ClearField("images"))
        else:
            request = RemoveRequest(kind="source", reference=source.id)
            managers.call(lambda stub: stub.RemoveObject, request)
        output.line(f"Stack {name} no longer follows its images")
        return
    policy.generation = 1
    if source.id:
        source = SOURCES.change(managers, source.id, replace)
    else:
        source = SOURCES.new(context, name, NewFlags(), SourceSpec(images=policy))
    output.line(f"Stack {name} follows its images, and {'releases' if options.release else 'notifies of'} new ones")
    show_images(managers, source)
