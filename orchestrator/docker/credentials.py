"""Reads the registry credentials that Docker's clients send. Pure."""

import base64
from typing import Any

from swarm.host.docker_logins import decoded
from swarm.specs.images.references import registry_of
from swarm.specs.images.registries import registry_name
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.docker.loose import parse


def credentials_for_image(header: str, image: str) -> LoginSpec | None:
    """The credentials in `X-Registry-Auth`, which clients send for an image. None if there are none.

    Like Docker, this ignores a header that it cannot read. Clients send one for public images as well."""
    return read_credentials(_unpacked(header), registry_of(image))


def credentials_for_build(header: str) -> list[LoginSpec]:
    """The credentials in `X-Registry-Config`, which clients send for a build, for each registry."""
    found = _unpacked(header)
    if not isinstance(found, dict):
        return []
    logins = (read_credentials(fields, registry_name(name)) for name, fields in found.items())
    return [login for login in logins if login is not None]


def _unpacked(header: str) -> Any:
    """Decodes the JSON in a header, or returns None if it cannot be read."""
    try:
        padded = header + "=" * (-len(header) % 4)
        return parse(base64.urlsafe_b64decode(padded))
    except ValueError, RecursionError:
        return None


def read_credentials(fields: Any, registry: str) -> LoginSpec | None:
    """The credentials in Docker's `AuthConfig`. If that names no registry, they are for `registry`."""
    if not isinstance(fields, dict):
        return None
    server = fields.get("serveraddress")
    return decoded(registry_name(server) if isinstance(server, str) and server else registry, fields)
