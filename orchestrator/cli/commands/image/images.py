"""`swarmctl image pull | ls | inspect | tag | rm | prune | import | load | save`: manages the images of one host.

The commands call the node daemon of this host. Names without a registry are also published to the swarm.
"""

import contextlib
import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import typer
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.images.limits import check_archive_size
from swarm.specs.images.references import split_reference
from swarm.v1 import node_pb2 as node

from orchestrator.cli import completion
from orchestrator.cli.commands.image.published import list_published, unpublish
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.flags.text_files import read_line
from orchestrator.cli.formatting import docker_rows, output
from orchestrator.cli.formatting.messages import UserKeys, as_json
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell, text_of
from orchestrator.cli.images.publishing import default_registry, lost_by_pruning, publish_new, reachable_cluster
from orchestrator.cli.images.transfers import (
    TRANSFER_TIMEOUT,
    Push,
    chunks,
    counted,
    registry_auth,
    show,
    write_archive,
)
from orchestrator.cli.invocation import InspectFormat, NoConfirmation, for_each, inspect_each, session
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.startup.lazy import takes
from orchestrator.docker.images import EMPTY_CONFIG, listed, short_name
from orchestrator.docker.info import NEWEST
from orchestrator.wording import words

PRUNE_TIMEOUT = 600.0
NO_NAME = "<none>"
COLUMNS = ("REPOSITORY", "TAG", "IMAGE ID", "CREATED", "SIZE")

Images = Annotated[list[str], typer.Argument(metavar="IMAGE…", help="NAME[:TAG]")]
Named = Annotated[list[str], typer.Argument(metavar="IMAGE…", help="NAME[:TAG], NAME@DIGEST or id")]
Credentials = Annotated[
    str | None,
    typer.Option(
        "--creds",
        metavar="USER[:PASSWORD]",
        help="Credentials (default: from Docker's config file); a missing password is read from stdin",
    ),
]
PullingNode = Annotated[
    str,
    typer.Option(
        "--node",
        metavar="NODE",
        help="Node that pulls (default: this host)",
        autocompletion=completion.names_of("node"),
    ),
]
Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Print the result only")]


def pull(
    context: typer.Context,
    images: Images,
    *,
    creds: Credentials = None,
    on_node: PullingNode = "",
    quiet: Quiet = False,
    verify: Annotated[
        bool, typer.Option("--verify", help="Read the layers that are already stored, and replace damaged ones")
    ] = False,
) -> None:
    """Pull images from a registry, or from the swarm."""
    client = session(context)
    caller = ContainerHost(client, on_node).images if on_node else client.images()
    creds = with_password(creds)

    def pull_one(reference: str) -> None:
        auth = registry_auth(client, reference, creds)
        request = node.ImageRequest(reference=reference, registry_auth=auth, verify=verify)
        last = show(caller.stream(lambda stub: stub.Pull, lambda: request, timeout=TRANSFER_TIMEOUT), quiet)
        output.line(pinned(last.reference or reference, last.digest))

    for_each(images, pull_one)


def pinned(reference: str, digest: str) -> str:
    """The reference with the digest, unless it has one already."""
    return f"{reference}@{digest}" if digest and "@" not in reference else reference


def with_password(creds: str | None) -> str | None:
    """Completes credentials to USER:PASSWORD.

    It asks for a missing password, because all users of the host can read command lines."""
    if creds is None or ":" in creds:
        return creds
    if sys.stdin.isatty():
        return f"{creds}:{typer.prompt('Password', hide_input=True, err=True)}"
    return f"{creds}:{read_line().rstrip()}"


type ImageLine = tuple[node.ImageInfo, Sequence[str | Cell]]


@dataclass
class ListFlags(ListOptions):
    every: Annotated[bool, typer.Option("--all", "-a", help="Also unused images without a name")] = False
    swarm: Annotated[bool, typer.Option("--swarm", help="List the swarm's own images, with holders and services")] = (
        False
    )


@takes(ListFlags)
def ls(context: typer.Context, *, options: ListFlags) -> None:
    """List the images of a host, or of the swarm."""
    if options.swarm and options.every:
        raise InvalidArgument("--all lists the images of a host, so it cannot be combined with --swarm")
    if options.swarm:
        list_published(session(context), options)
        return
    request = node.ListImagesRequest(nameless=options.every)
    response = session(context).images().call(lambda stub: stub.List, request, timeout=60.0)
    if options.quiet or options.format == "full":
        lines: list[ImageLine] = [(image, ()) for image in response.images]
    else:
        lines = [(image, row) for image in response.images for row in image_rows(image, options.no_trunc)]
        lines.sort(key=lambda line: list(map(text_of, line[1])))
    registry = cache(lambda: default_registry(session(context)))

    def fields(line: ImageLine) -> Mapping[str, Any]:
        image, row = line
        repository = short_name(text_of(row[0]), registry())
        return docker_rows.image(listed(image, registry(), NEWEST), repository, as_json(image))

    output.print_list(
        options,
        COLUMNS,
        lines,
        row=lambda line: line[1],
        identity=lambda line: words.short_id(line[0].id, options.no_trunc),
        document=lambda line: as_json(line[0]),
        fields=fields,
    )


def image_rows(image: node.ImageInfo, whole: bool) -> Iterator[list[str | Cell]]:
    """One line for each name of an image. An image without a tag has a line with <none>."""
    names = [split_name(name) for name in image.names or [""]]
    tagged = {repository for repository, tag in names if tag != NO_NAME}
    for repository, tag in dict.fromkeys(names):
        if tag == NO_NAME and repository in tagged:
            continue
        created = words.ago(output.since(image.created_at)) if image.HasField("created_at") else ""
        yield [Cell(repository, "bold"), tag, words.short_id(image.id, whole), created, words.size(image.size_bytes)]


def split_name(name: str) -> tuple[str, str]:
    """Splits an image's name into its repository and its tag."""
    reference = split_reference(name)
    return reference.name or NO_NAME, reference.tag or NO_NAME


def rm(
    context: typer.Context,
    images: Images,
    force: Annotated[bool, typer.Option("--force", "-f", help="Even if it has other names or is in use")] = False,
) -> None:
    """Remove images from a host, and their names from the swarm."""
    client = session(context)
    caller = client.images()

    def remove(reference: str) -> None:
        removed = unpublish(client, reference, force=force)
        request = node.RemoveImageRequest(reference=reference, force=force)
        try:
            removed = caller.call(lambda stub: stub.Remove, request, timeout=60.0).image_id
        except NotFound:
            if not removed:
                raise
        output.line(removed or reference)

    for_each(images, remove)


def prune(
    context: typer.Context,
    every: Annotated[
        bool, typer.Option("--all", "-a", help="All images that no container uses, not only those without a tag")
    ] = False,
    force: NoConfirmation = False,
) -> None:
    """Remove unused images from a host."""
    kind = "all images that no container of this host uses" if every else "all images without a tag"
    client = session(context)
    if not force and sys.stdin.isatty():
        if every and (lost := lost_by_pruning(client, [state.node_id for state in client.states()])):
            output.long_note(f"Warning: {lost}")
        output.long_note(
            f"This removes {kind}, and the build cache that the other images do not share. "
            "The images that the swarm keeps for its services and their rollbacks stay."
        )
        if not typer.confirm("Continue?", err=True):
            raise typer.Exit(1)
    request = node.PruneImagesRequest(all=every)
    response = client.images().call(lambda stub: stub.Prune, request, timeout=PRUNE_TIMEOUT)
    for image in response.removed:
        for name in image.names:
            output.line(f"untagged: {name}")
        output.line(f"deleted: {image.id}")
    output.line(f"Total reclaimed space: {words.size(response.reclaimed_bytes)}")


def import_(
    context: typer.Context,
    archive: Annotated[str, typer.Argument(metavar="FILE|-", help="Root filesystem as tar; - reads stdin")],
    reference: Annotated[str, typer.Argument(metavar="IMAGE", help="NAME[:TAG] of the new image")],
    *,
    change: Annotated[
        list[str] | None,
        typer.Option("--change", "-c", metavar="INSTRUCTION", help='For example CMD ["sh"] or ENV A=b'),
    ] = None,
    push: Push = None,
    quiet: Quiet = False,
) -> None:
    """Create an image from a root filesystem (tar)."""
    client = session(context)
    caller = client.images()
    cluster = reachable_cluster(client) if push is None else None
    pushed = bool(cluster.spec.default_registry if cluster else push)
    auth = registry_auth(client, reference, None) if pushed else ""
    with _upload(archive) as stream, output.live_line(quiet=quiet) as progress:

        def requests() -> Iterator[node.ImportRequest]:
            yield node.ImportRequest(
                options=node.ImportRequest.Options(
                    reference=reference, changes=change or (), push=pushed, registry_auth=auth
                )
            )
            for chunk in counted(chunks(stream), "Sending", progress):
                yield node.ImportRequest(archive=chunk)

        last = show(caller.send_stream(lambda stub: stub.Import, requests(), timeout=TRANSFER_TIMEOUT), quiet)
    if push is None and not pushed:
        publish_new(client, [reference], last.image_id or reference, quiet=quiet)
    output.line(last.image_id or last.reference or reference)


def load(
    context: typer.Context,
    archive: Annotated[
        str, typer.Option("--input", "-i", metavar="FILE", help="Archive as `image save` writes it (default: stdin)")
    ] = "-",
    quiet: Quiet = False,
) -> None:
    """Load images from an archive."""
    client = session(context)
    caller, loaded = client.images(), []
    with _upload(archive) as stream, output.live_line(quiet=quiet) as progress:
        requests = (node.ImageChunk(data=chunk) for chunk in counted(chunks(stream), "Sending", progress))
        for response in caller.send_stream(lambda stub: stub.Load, requests, timeout=TRANSFER_TIMEOUT):
            name = response.reference or response.image_id
            if name:
                said = "Loaded image ID" if name.startswith("sha256:") else "Loaded image"
                output.line(name if quiet else f"{said}: {name}")
                loaded.append(name)
    for name in loaded:
        if not name.startswith("sha256:"):  # archives do not tell `web` from `docker.io/library/web`
            publish_new(client, [split_reference(name).familiar], name, quiet=quiet)


def save(
    context: typer.Context,
    images: Images,
    archive: Annotated[str, typer.Option("--output", "-o", metavar="FILE", help="Output file (default: stdout)")] = "-",
) -> None:
    """Save images to an archive."""
    if archive == "-" and sys.stdout.isatty():
        raise InvalidArgument("refusing to write an archive to a terminal; name a file with --output, or use a pipe")
    request = node.SaveImageRequest(references=images)
    write_archive(
        session(context).images().stream(lambda stub: stub.Save, lambda: request, timeout=TRANSFER_TIMEOUT), archive
    )


@contextlib.contextmanager
def opened(path: str) -> Iterator[BinaryIO]:
    """A file to read, or stdin for `-`."""
    if path == "-":
        if sys.stdin.isatty():
            raise InvalidArgument("no archive: name a file, or send one through a pipe")
        yield sys.stdin.buffer
        return
    try:
        stream = Path(path).open("rb")  # noqa: SIM115 – closed below
    except OSError as error:
        raise InvalidArgument(f"{path} cannot be read: {(error.strerror or str(error)).lower()}") from error
    with stream:
        yield stream


@contextlib.contextmanager
def _upload(path: str) -> Iterator[BinaryIO]:
    """Like `opened`, but refuses a file that the node would refuse only after it has got most of it."""
    with opened(path) as stream:
        with contextlib.suppress(OSError):  # a stream without a descriptor
            check_archive_size(os.fstat(stream.fileno()).st_size)
        yield stream


def inspect(context: typer.Context, images: Named, *, form: InspectFormat = "full") -> None:
    """Show details of a host's images: names, digest, size, platform, layers and configuration."""
    output.check_format(form, ("full", "json"), templates=True)
    if form != "full":
        inspect_like_docker(context, "image", images, form)
        return
    caller = session(context).images()

    def get(reference: str) -> node.InspectImageResponse:
        return caller.call(lambda stub: stub.Inspect, node.InspectImageRequest(reference=reference), timeout=60.0)

    inspect_each(images, get, document=document)


def document(response: node.InspectImageResponse) -> dict[str, Any]:
    """One object with the fields of `image ls` and of the image's configuration."""
    return {
        **as_json(response.image),
        "architecture": response.architecture,
        "os": response.os,
        "layers": list(response.layers),
        "config": UserKeys({**EMPTY_CONFIG, **json.loads(response.config or "{}", object_hook=UserKeys)}),
    }


def tag(
    context: typer.Context,
    source: Annotated[str, typer.Argument(metavar="IMAGE", help="NAME[:TAG], NAME@DIGEST or id")],
    target: Annotated[str, typer.Argument(metavar="NAME[:TAG]", help="The new name")],
) -> None:
    """Add a tag to an image."""
    request = node.TagImageRequest(source=source, target=target)
    client = session(context)
    response = client.images().call(lambda stub: stub.Tag, request, timeout=60.0)
    publish_new(client, [target], response.image_id)
    output.line(response.reference)
