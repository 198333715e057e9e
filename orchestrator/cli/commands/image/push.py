"""`swarmctl image push`: decides whether an image goes to the swarm or to a registry."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.specs.images.references import parse_image_reference, swarm_name
from swarm.specs.images.registries import PUBLIC_REGISTRY
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import Login

from orchestrator.cli.commands.image.images import Credentials, Quiet, opened, pinned, with_password
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.cli.images.publishing import can_publish
from orchestrator.cli.images.transfers import TRANSFER_TIMEOUT, registry_auth, show
from orchestrator.cli.invocation import for_each, one_of, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
lazy from orchestrator.cli.images.credentials import own_login
lazy from orchestrator.cli.images.hosts import parse_platform, split_platforms
lazy from orchestrator.cli.pushing.archive import Archive, open_archive
lazy from orchestrator.cli.pushing.choosing import names_of
lazy from orchestrator.cli.pushing.to_swarm import SwarmPush


@dataclass
class PushFlags:
    source: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="docker|node",
            help="Push to the swarm from there (default: Docker, then this host's node)",
        ),
    ] = None
    archive: Annotated[
        str | None,
        typer.Option("--input", "-i", metavar="FILE|-", help="Push to the swarm from an archive of `docker save`"),
    ] = None
    node: Annotated[str, typer.Option("--node", metavar="NODE", help="Push the image that this node has")] = ""
    platform: Annotated[
        list[str] | None,
        typer.Option("--platform", metavar="OS/ARCH,…", help="Only these platforms (default: those of the nodes)"),
    ] = None
    creds: Credentials = None
    quiet: Quiet = False

    def __post_init__(self) -> None:
        if self.source is not None:
            one_of({"docker": None, "node": None}, self.source, "--from")
        if (self.archive and (self.source or self.node)) or (self.source == "docker" and self.node):
            raise InvalidArgument("--from, --input and --node name different sources of the image; give one")
        if self.creds is not None and self.swarm_flag:
            raise InvalidArgument(f"--creds is for registries, and {self.swarm_flag} pushes to the swarm; give one")

    @property
    def swarm_flag(self) -> str:
        """A given flag that only a push to the swarm has."""
        given = {"--from": self.source, "--input": self.archive, "--platform": self.platform}
        return next((flag for flag, value in given.items() if value), "")


@takes(PushFlags)
def push(
    context: typer.Context,
    images: Annotated[
        list[str] | None,
        typer.Argument(metavar="[IMAGE…]", help="NAME[:TAG] (default with --input: those in the archive)"),
    ] = None,
    *,
    options: PushFlags,
) -> None:
    """Push images to the swarm, or to a registry.

    A name without a registry goes to the swarm itself, unless that has a default registry. Only missing layers are sent.
    """
    if not images and not options.archive:
        raise InvalidArgument("name an IMAGE to push, or an archive with --input FILE")
    client = session(context)
    options.creds = with_password(options.creds)
    with ExitStack() as stack:
        archive = cache(lambda: _open_input(options.archive or "-", stack))  # a pipe can be read only once
        if not images:
            images = names_of(archive().images(), archive().subject)
        for_swarm = set()
        for reference in images:
            with _hint_if_file(reference, options):
                if _is_for_swarm(client, reference, options):
                    for_swarm.add(reference)
        to_swarm = _swarm_pusher(client, options, archive) if for_swarm else None

        def push_one(reference: str) -> None:
            with _hint_if_file(reference, options):
                if to_swarm is not None and reference in for_swarm:
                    output.line(f"{swarm_name(reference)}@{to_swarm(swarm_name(reference))}")
                else:
                    _to_registry(client, reference, options)

        for_each(images, push_one)


@contextmanager
def _hint_if_file(reference: str, options: PushFlags) -> Iterator[None]:
    """Adds a hint to the block's error if the reference is a file.

    It comes only after a failure, because a project often has a file with the name of its image."""
    try:
        yield
    except (InvalidArgument, NotFound) as error:
        if options.archive or not os.path.isfile(reference):  # noqa: PTH113 – Path raises if the name is too long
            raise
        raise type(error)(f"{error}\n{reference} is a file; to push an archive, write --input {reference}") from error


def _open_input(path: str, stack: ExitStack) -> Archive:
    return stack.enter_context(open_archive(stack.enter_context(opened(path)), "the input" if path == "-" else path))


def _is_for_swarm(client: Session, reference: str, options: PushFlags) -> bool:
    """Whether the push goes to the swarm, and not to a registry.

    Raises InvalidArgument or FailedPrecondition if the image can go to neither place."""
    name = swarm_name(reference)
    if not name:
        if options.swarm_flag:
            raise InvalidArgument(
                f"{options.swarm_flag} pushes to the swarm, but {reference} names a registry; "
                "tag the image without it, or use `docker push`"
            )
        return False
    if options.creds is not None:
        return False
    # The node knows the default registry too, so a push there works while the managers are down.
    registries = [
        each.default_registry for each in client.states() if each.node_id and each.HasField("default_registry")
    ]
    if any(registries) or not can_publish(client):
        is_worker_without_registry = registries == [""] and not client.has_managers
        if options.swarm_flag or (is_worker_without_registry and "/" not in name):
            raise _cannot_publish(client)
        return False
    if "/" in name and not options.swarm_flag and _has_hub_login(client):
        raise InvalidArgument(
            f"{reference} could go to the swarm, or to Docker Hub, where it may become public; "
            f"add `--from {'node' if options.node else 'docker'}` for the swarm, or write {PUBLIC_REGISTRY}/{reference}"
        )
    if parse_image_reference(reference).digest:
        raise InvalidArgument(f"{reference} has a digest; push it as NAME or NAME:TAG")
    return True


def _cannot_publish(client: Session) -> FailedPrecondition:
    if not client.has_managers:
        return FailedPrecondition(
            "only managers accept images for the swarm; push there, with --node NODE for an image of this host"
        )
    return FailedPrecondition(
        "this swarm keeps no images of its own, because it has a default registry; "
        "`swarmctl image load` puts an image on a node, and `swarmctl image push` from there into a registry"
    )


def _has_hub_login(client: Session) -> bool:
    """Whether the user or the swarm is logged in to Docker Hub, so that a name such as `ann/web` is ambiguous."""
    try:
        if own_login(PUBLIC_REGISTRY) is not None:
            return True
    except SwarmError as error:
        output.note(f"Warning: {error}")
    pages = listed(client.control(), lambda stub: stub.ListObjects, kind="login")
    logins = (Login.FromString(each.value) for page in pages for each in page.objects)
    return any(login.spec.name == PUBLIC_REGISTRY for login in logins)


def _swarm_pusher(client: Session, options: PushFlags, archive: Callable[[], Archive]) -> Callable[[str], str]:
    pushing = SwarmPush(client, [*map(parse_platform, split_platforms(options.platform or ()))], options.quiet)
    if options.archive:
        return partial(pushing.from_archive, archive=archive())
    if options.node or options.source == "node":
        return lambda name: pushing.from_node(name, options.node)
    return pushing.from_docker if options.source else pushing.from_anywhere


def _to_registry(client: Session, reference: str, options: PushFlags) -> None:
    caller = ContainerHost(client, options.node).images if options.node else client.images()
    request = node.ImageRequest(reference=reference, registry_auth=registry_auth(client, reference, options.creds))
    last = show(caller.stream(lambda stub: stub.Push, lambda: request, timeout=TRANSFER_TIMEOUT), options.quiet)
    output.line(pinned(last.reference or reference, last.digest))
