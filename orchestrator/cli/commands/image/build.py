"""`swarmctl image build`."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.errors import InvalidArgument
from swarm.specs.fields import environment, labels
from swarm.v1 import node_pb2 as node

from orchestrator.cli.build_context import build_image
from orchestrator.cli.formatting import output
from orchestrator.cli.images import Push, has_own_registry
from orchestrator.cli.invocation import session
from orchestrator.cli.lazy import takes
from orchestrator.cli.publishing import publish_new


@dataclass
class BuildFlags:
    tag: Annotated[list[str] | None, typer.Option("--tag", "-t", metavar="NAME[:TAG]", help="Name of the image")] = None
    file: Annotated[
        str | None, typer.Option("--file", "-f", metavar="FILE", help="Default: DIR/Containerfile, DIR/Dockerfile")
    ] = None
    build_arg: Annotated[
        list[str] | None, typer.Option("--build-arg", metavar="NAME=VALUE", help="Value for an ARG of the file")
    ] = None
    label: Annotated[list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Label of the image")] = None
    target: Annotated[str, typer.Option("--target", metavar="STAGE", help="Build up to this stage")] = ""
    no_cache: Annotated[bool, typer.Option("--no-cache", help="Do not use the build cache")] = False
    push: Push = None
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print the image's id only")] = False


@takes(BuildFlags)
def build(
    context: typer.Context,
    directory: Annotated[str, typer.Argument(metavar="DIR", help="Build context")],
    *,
    options: BuildFlags,
) -> None:
    """Build an image from a directory."""
    client = session(context)
    pushed = options.push
    if pushed is None:
        pushed = bool(options.tag) and has_own_registry(client)
    if pushed and not options.tag:
        raise InvalidArgument("--push needs --tag: an image without a name has no place in a registry")
    arguments = environment(options.build_arg or (), os.environ, "--build-arg")
    wanted = node.BuildRequest.Options(
        tags=options.tag or (),
        file=options.file or "",
        build_args=dict(word.split("=", 1) for word in arguments),
        target=options.target,
        no_cache=options.no_cache,
        push=pushed,
        labels=labels(options.label or (), "--label"),
    )
    image_id = build_image(client, directory, wanted, quiet=options.quiet)
    if options.push is None and not pushed:
        publish_new(client, wanted.tags, image_id, quiet=options.quiet)
    output.line(image_id)
