"""`swarmctl image build`."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.builds.limits import MAX_DOCKERFILE_BYTES
from swarm.specs.images.references import parse_image_reference
from swarm.specs.syntax.fields import environment, labels
from swarm.specs.syntax.quantities import byte_count
from swarm.v1.builds_pb2 import BuildOptions

from orchestrator.cli.builds import flags
from orchestrator.cli.builds.inputs import STDIN, Export, ImageBuild
from orchestrator.cli.builds.platforms import build_parts, plan_parts
from orchestrator.cli.builds.running import build_image
from orchestrator.cli.formatting import output
from orchestrator.cli.images.hosts import split_platforms
from orchestrator.cli.images.publishing import publish_new, reachable_cluster, takes_images, takes_patches
from orchestrator.cli.images.transfers import Push
from orchestrator.cli.invocation import session
from orchestrator.cli.startup.lazy import takes

_PROGRESS = ("auto", "plain", "quiet")
Words = list[str] | None  # typer cannot read a `type` statement


@dataclass
class BuildFlags:
    tag: Annotated[Words, typer.Option("--tag", "-t", metavar="NAME[:TAG]", help="Name of the image")] = None
    file: Annotated[
        str,
        typer.Option("--file", "-f", metavar="FILE", help="Default: Containerfile, Dockerfile; - for standard input"),
    ] = ""
    add_host: Annotated[
        Words, typer.Option("--add-host", metavar="NAME:ADDRESS", help="Line for /etc/hosts of the steps")
    ] = None
    build_arg: Annotated[
        Words, typer.Option("--build-arg", metavar="NAME=VALUE", help="Value for an ARG of the file")
    ] = None
    build_context: Annotated[
        Words,
        typer.Option(
            "--build-context", metavar="NAME=SOURCE", help="Further directory, URL or image for FROM and COPY"
        ),
    ] = None
    iidfile: Annotated[str, typer.Option("--iidfile", metavar="FILE", help="Write the image's id to this file")] = ""
    label: Annotated[Words, typer.Option("--label", metavar="KEY=VALUE", help="Label of the image")] = None
    load: Annotated[bool, typer.Option("--load", help="Store the image on the node that builds it (default)")] = False
    network: Annotated[
        str, typer.Option("--network", metavar="default|none|host|NAME", help="Network of the steps")
    ] = ""
    no_cache: Annotated[bool, typer.Option("--no-cache", help="Do not use the build cache")] = False
    no_cache_filter: Annotated[
        Words, typer.Option("--no-cache-filter", metavar="STAGE", help="Do not use the build cache for this stage")
    ] = None
    output: Annotated[
        Words,
        typer.Option(
            "--output", "-o", metavar="type=local|tar,dest=PATH", help="Write the result's files instead of an image"
        ),
    ] = None
    platform: Annotated[
        Words,
        typer.Option("--platform", metavar="OS/ARCH,…", help="Platforms of the image (default: those of the nodes)"),
    ] = None
    progress: Annotated[str, typer.Option("--progress", metavar="|".join(_PROGRESS), help="Progress output")] = "auto"
    pull: Annotated[bool, typer.Option("--pull", help="Ask registries for newer base images")] = False
    push: Push = None
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print the image's id only")] = False
    secret: Annotated[
        Words, typer.Option("--secret", metavar="id=ID,src=FILE|env=NAME", help="Secret for RUN --mount=type=secret")
    ] = None
    shm_size: Annotated[str, typer.Option("--shm-size", metavar="SIZE", help="Size of /dev/shm of the steps")] = ""
    ssh: Annotated[
        Words,
        typer.Option("--ssh", metavar="ID[=SOCKET|KEY]", help="SSH agent for RUN --mount=type=ssh; try `default`"),
    ] = None
    target: Annotated[str, typer.Option("--target", metavar="STAGE", help="Build up to this stage")] = ""
    ulimit: Annotated[Words, typer.Option("--ulimit", metavar="NAME=SOFT[:HARD]", help="Limit of the steps")] = None


@takes(BuildFlags)
def build(
    context: typer.Context,
    source: Annotated[
        str,
        typer.Argument(
            metavar="CONTEXT", help="Directory, URL of a Git repository or archive, or - for standard input"
        ),
    ],
    *,
    options: BuildFlags,
) -> None:
    """Build an image from a Dockerfile."""
    wanted = _wanted(source, options)
    client = session(context)
    publishes = False
    if options.push is None and options.tag and (cluster := reachable_cluster(client)):
        wanted.options.push, publishes = bool(cluster.spec.default_registry), takes_images(cluster)
        wanted.options.patch_layers = takes_patches(cluster, options.tag)
        wanted = wanted.of_project(parse_image_reference(options.tag[0]).path)
    progress = "quiet" if options.quiet else options.progress
    if parts := plan_parts(client, wanted, publish=publishes):
        joined = build_parts(client, wanted, parts, progress)
        _report(joined.image_id or joined.digest, options.iidfile)
        return
    result = build_image(client, wanted, progress=progress)
    if publishes:
        publish_new(client, wanted.options.tags, result.image_id, quiet=progress == "quiet", bases=result.bases)
    if wanted.output is None:
        _report(result.image_id or result.reference, options.iidfile)


def _report(image_id: str, iidfile: str) -> None:
    output.line(image_id)
    try:
        if iidfile:
            Path(iidfile).write_text(image_id)
    except OSError as error:
        raise InvalidArgument(f"--iidfile {iidfile} cannot be written: {error.strerror}") from error


def _wanted(source: str, given: BuildFlags) -> ImageBuild:
    """The build that the flags ask for. Raises InvalidArgument."""
    if given.progress not in _PROGRESS:
        raise InvalidArgument(f"--progress {given.progress!r} is not one of {', '.join(_PROGRESS)}")
    if given.push and not given.tag:
        raise InvalidArgument("--push needs --tag: an image without a name has no place in a registry")
    if given.iidfile and not Path(given.iidfile).parent.is_dir():
        raise InvalidArgument(f"--iidfile {given.iidfile}: its directory does not exist")
    from_stdin = given.file == STDIN
    if from_stdin and source == STDIN:
        raise InvalidArgument("standard input cannot be both the Dockerfile and the context")
    export = _export(given)
    options = BuildOptions(
        tags=given.tag,
        build_args=dict(word.split("=", 1) for word in environment(given.build_arg or (), os.environ, "--build-arg")),
        labels=labels(given.label or (), "--label"),
        target=given.target,
        platform=",".join(split_platforms(given.platform or ())),
        no_cache=given.no_cache,
        no_cache_stages=[stage for text in given.no_cache_filter or () for stage in text.split(",") if stage],
        pull=given.pull,
        hosts=[flags.host(one) for text in given.add_host or () for one in text.split(",")],
        network=flags.network_mode(given.network),
        output=BuildOptions.OUTPUT_FILES if export else BuildOptions.OUTPUT_IMAGE,
        push=bool(given.push),
        shm_size_bytes=byte_count(given.shm_size or "0", "--shm-size"),
        ulimits=map(flags.ulimit, given.ulimit or ()),
    )
    return ImageBuild(
        options,
        source,
        file="" if from_stdin else given.file,
        text=sys.stdin.buffer.read(MAX_DOCKERFILE_BYTES + 1) if from_stdin else None,
        contexts=dict(map(flags.named_context, given.build_context or ())),
        secrets=dict(flags.secret(text, os.environ) for text in given.secret or ()),
        ssh=dict(map(flags.ssh, given.ssh or ())),
        output=export,
    )


def _export(given: BuildFlags) -> Export | None:
    if not given.output:
        return None
    if len(given.output) > 1:
        raise InvalidArgument("--output can be given only once")
    export = flags.export(given.output[0])
    if given.tag or given.iidfile or given.load:
        raise InvalidArgument("--output writes files and makes no image; leave out --tag, --iidfile and --load")
    if export.destination == "-" and sys.stdout.isatty():
        raise InvalidArgument("--output would write an archive to the terminal; redirect it, or add dest=FILE")
    return export
