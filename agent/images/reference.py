"""Turns image references into fully qualified names. `swarm.specs.images.references` defines their grammar.

A short name, without a host, refers to the cluster's default registry, or to Docker Hub if there is none. On Docker
Hub, `web` means `library/web`. Without a tag or digest, the tag is `latest`.
"""

import ipaddress
import re
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.references import parse_image_reference

PUBLIC_REGISTRY = "docker.io"
PUBLIC_HOST = "registry-1.docker.io"  # the API server of docker.io
DEFAULT_TAG = "latest"

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}")
_IMAGE_ID = re.compile(r"(?:sha256:)?([0-9a-f]{12,64})")


@dataclass(frozen=True)
class Reference:
    """A fully qualified reference. `tag` or `digest` may be empty, but not both."""

    registry: str
    path: str
    tag: str
    digest: str

    @property
    def name(self) -> str:
        """The name without tag and digest."""
        return f"{self.registry}/{self.path}"

    def __str__(self) -> str:
        """Returns the name for users, with tag and digest."""
        return f"{self.tagged}@{self.digest}" if self.digest else self.tagged

    @property
    def tagged(self) -> str:
        return f"{self.name}:{self.tag}" if self.tag else self.name

    @property
    def familiar(self) -> str:
        """The name and tag as users write them for Docker Hub and for the swarm's own images."""
        return self.tagged.removeprefix(f"{PUBLIC_REGISTRY}/library/").removeprefix(f"{PUBLIC_REGISTRY}/")

    @property
    def pullable(self) -> str:
        """The name with either the digest or the tag. Registries and buildah accept only one of them."""
        return f"{self.name}@{self.digest}" if self.digest else f"{self.name}:{self.tag}"

    @property
    def is_loopback(self) -> bool:
        """Whether the registry runs on this host. It may then work without TLS."""
        host = self.registry.rpartition(":")[0] if re.search(r":[0-9]+$", self.registry) else self.registry
        if host == "localhost":
            return True
        try:
            return ipaddress.ip_address(host.strip("[]")).is_loopback
        except ValueError:
            return False

    def with_digest(self, digest: str) -> Reference:
        return Reference(self.registry, self.path, self.tag, parse_digest(digest))


def parse_digest(text: str) -> str:
    """Returns the digest if it is well-formed. Raises InvalidArgument."""
    if not _DIGEST.fullmatch(text):
        raise InvalidArgument(f'"{text}" is not a digest; it looks like sha256: and 64 hexadecimal digits')
    return text


def parse(text: str, default_registry: str = "") -> Reference:
    """Parses a reference as users write it. Raises InvalidArgument if a part is malformed."""
    written = parse_image_reference(text)
    registry, path = written.domain, written.path
    if written.digest:
        parse_digest(written.digest)
    if not registry:
        registry = default_registry or PUBLIC_REGISTRY
    if registry in (PUBLIC_REGISTRY, "index.docker.io"):
        registry = PUBLIC_REGISTRY
        path = path if "/" in path else f"library/{path}"
    return Reference(registry, path, written.tag or ("" if written.digest else DEFAULT_TAG), written.digest)


def image_id(text: str) -> str:
    """Returns the hexadecimal digits if `text` looks like an image id or the beginning of one, else ""."""
    found = _IMAGE_ID.fullmatch(text)
    return found[1] if found is not None else ""


def is_image_id(text: str) -> bool:
    """Whether `text` is a complete id, with its algorithm."""
    return text.startswith("sha256:") and _DIGEST.fullmatch(text) is not None
