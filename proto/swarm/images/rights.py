"""Applies `ImageRights`: managers do for the services of a team, and nodes for the base images of its builds. Pure."""

import re

from swarm.basics.errors import InvalidArgument, PermissionDenied
from swarm.specs.images.references import is_registry, parse_image_reference, repository_of
from swarm.specs.images.registries import registry_name
from swarm.specs.teams.ownership import ADMINISTRATOR_CAN, Allowance, who_can
from swarm.v1.teams_pb2 import ImageRights

_ID = re.compile(r"((library/)?sha256:)?[0-9a-f]{3,}")  # nodes take these for the beginning of an image id


def parse_repository(text: str) -> str:
    """The stored form of REGISTRY or REGISTRY/PATH."""
    registry, slash, path = text.removesuffix("/").partition("/")
    return f"{registry_name(registry).removesuffix(':443')}{slash}{path}"


def check_repository(text: str) -> None:
    """Raises InvalidArgument unless `text` is REGISTRY or REGISTRY/PATH."""
    registry, _, path = text.partition("/")
    if not is_registry(registry) or (path and parse_image_reference(text).path != path):
        raise InvalidArgument(f"{text[:80]!r} is not a repository; write it without a tag, as ghcr.io/acme/shop")


def may_use_name(rights: ImageRights, reference: str) -> bool:
    name = f"{repository_of(reference, rights.default_registry)}/"
    longest = max(filter(name.startswith, rights.names), key=len, default="")
    return not longest or rights.names[longest]


def check_image(rights: ImageRights, reference: str, digest: str = "") -> None:
    """Raises PermissionDenied unless the team may use the image, and InvalidArgument if its name is malformed."""
    if _ID.fullmatch(reference):
        raise PermissionDenied(f'only administrators may use an image by its id; write "{reference}" as NAME:TAG')
    written = parse_image_reference(reference)
    if not may_use_name(rights, reference):
        who = "a push" if rights.source else f"team {rights.team}"
        raise PermissionDenied(
            f'{who} may not use the image "{reference}", which belongs to others or needs the '
            f"swarm's registry login; {how_to_allow(rights, repository_of(reference, rights.default_registry))}"
        )
    check_digest(rights, digest)
    check_digest(rights, written.digest)


def check_digest(rights: ImageRights, digest: str) -> None:
    """Raises PermissionDenied if the swarm knows that the image is another's. Nodes decide the rest."""
    if digest in rights.closed_digests:
        raise PermissionDenied(f"the image {digest[:19]} belongs to others; {how_to_allow(rights, 'REPOSITORY')}")


def how_to_allow(rights: ImageRights, repository: str) -> str:
    """The end of a refusal: the command with which an administrator can allow the repository."""
    entry = f"{Allowance.IMAGE}={repository}"
    if rights.source:
        return f"{ADMINISTRATOR_CAN}swarmctl source update {rights.source} --allow {entry}"
    return who_can(rights.team, f"--allow-add {entry}")
