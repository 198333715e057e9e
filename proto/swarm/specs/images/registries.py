"""Names of registries. Image names, Docker's configuration files and users write the same registry in several ways."""

import re
from collections.abc import Iterable

lazy from swarm.v1.types_pb2 import LoginSpec

PUBLIC_REGISTRY = "docker.io"
PUBLIC_HOST = "registry-1.docker.io"  # the API server of docker.io
PUBLIC_INDEX = "index.docker.io"
_PUBLIC_NAMES = frozenset({PUBLIC_REGISTRY, PUBLIC_HOST, PUBLIC_INDEX})
_ZEROS_BEFORE_PORT = re.compile(r":0+(?=\d+$)")


def registry_name(address: str) -> str:
    """The name under which credentials for a registry are stored: HOST[:PORT], or docker.io for Docker Hub.

    `address` may be a URL: `https://index.docker.io/v1/` gives `docker.io`."""
    host = address.rpartition("://")[2].partition("/")[0].lower()
    return PUBLIC_REGISTRY if host in _PUBLIC_NAMES else host


def normal_registry(address: str) -> str:
    """The form in which registries are compared: `registry_name` without the port of HTTPS."""
    return registry_name(_ZEROS_BEFORE_PORT.sub(":", registry_name(address)).removesuffix(":443"))


def normal_prefix(text: str) -> str:
    """How the normal names of all images in REGISTRY or REGISTRY/PATH begin. It ends with a slash."""
    registry, slash, path = text.partition("/")
    return f"{normal_registry(registry)}{slash}{path}/"


def find_login(logins: Iterable[LoginSpec], registry: str) -> LoginSpec | None:
    """The first login for any spelling of the registry. A login with the same spelling is preferred."""
    name, normal = registry_name(registry), normal_registry(registry)
    matching = (login for login in logins if normal_registry(login.name) == normal)
    return min(matching, key=lambda login: login.name != name, default=None)
