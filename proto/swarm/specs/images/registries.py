"""Names of registries. Image names, Docker's configuration files and users write the same registry in several ways."""

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.references import parse_image_reference

PUBLIC_REGISTRY = "docker.io"
_PUBLIC_NAMES = frozenset({PUBLIC_REGISTRY, "index.docker.io", "registry-1.docker.io"})


def registry_name(address: str) -> str:
    """The name under which credentials for a registry are stored: HOST[:PORT], or docker.io for Docker Hub.

    `address` may be a URL: `https://index.docker.io/v1/` gives `docker.io`."""
    host = address.rpartition("://")[2].partition("/")[0].lower()
    return PUBLIC_REGISTRY if host in _PUBLIC_NAMES else host


def registry_of(image: str, default_registry: str = "") -> str:
    """The name of the registry that an image comes from. Raises InvalidArgument if the image's name is malformed."""
    return registry_name(parse_image_reference(image).domain or default_registry or PUBLIC_REGISTRY)


def is_registry(name: str) -> bool:
    """Whether image names can begin with `name` to mean a registry."""
    try:
        return "/" not in name and parse_image_reference(f"{name}/image").domain == name
    except InvalidArgument:
        return False
