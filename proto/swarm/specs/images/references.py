"""References to images. No other module takes the name of an image apart, or decides whether two names are the same.

`parse_image_reference` checks what users send. `split_reference` accepts any text, so stored names never raise an
error. Names are stored as they were written, and compared in their normal form (`ImageReference.normalized`).

This is the grammar of the distribution project (distribution/reference):

reference      = name [ ":" tag ] [ "@" digest ]
name           = [ registry "/" ] component { "/" component }
registry       = host [ ":" port ]           – only if it has a '.', a ':' or an upper-case letter, or is localhost
component      = [a-z0-9]+ separated by  '.'  '_'  '__'  or any number of '-'
tag            = [A-Za-z0-9_] and up to 127 of [A-Za-z0-9_.-]
digest         = algorithm ":" at least 32 hexadecimal digits
"""

import re
from dataclasses import dataclass
from functools import lru_cache

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.registries import PUBLIC_REGISTRY, normal_registry, registry_name

MAX_NAME_LENGTH = 255
DEFAULT_TAG = "latest"
_OFFICIAL = "library/"  # where Docker Hub keeps the images whose path is one word
_COMPONENT = re.compile(r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*")
_HOST_LABEL = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_REGISTRY = re.compile(rf"(?:{_HOST_LABEL}(?:\.{_HOST_LABEL})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
_DIGEST = re.compile(r"[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,}")
_SHA256 = re.compile(r"sha256:[0-9a-f]{64}")
_PULLABLE_DIGEST = re.compile(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}")
_IDENTIFIER = re.compile(r"[a-f0-9]{64}")


@dataclass(frozen=True, slots=True)
class ImageReference:
    """[REGISTRY/]PATH[:TAG][@DIGEST]. A part that was not given is empty."""

    registry: str
    path: str
    tag: str = ""
    digest: str = ""

    def __str__(self) -> str:
        return f"{self.without_digest}@{self.digest}" if self.digest else self.without_digest

    @property
    def name(self) -> str:
        """[REGISTRY/]PATH, without tag and digest."""
        return f"{self.registry}/{self.path}" if self.registry else self.path

    @property
    def basename(self) -> str:
        """The last part of the path: `web` for `ghcr.io/acme/web:1`."""
        return self.path.rpartition("/")[2]

    @property
    def without_digest(self) -> str:
        """NAME[:TAG]."""
        return f"{self.name}:{self.tag}" if self.tag else self.name

    @property
    def tagged(self) -> str:
        """NAME:TAG, with `latest` if no tag was given."""
        return f"{self.name}:{self.tag or DEFAULT_TAG}"

    @property
    def pullable(self) -> str:
        """NAME@DIGEST, or else NAME:TAG. Registries and buildah do not accept both."""
        return f"{self.name}@{self.digest}" if self.digest else self.tagged

    @property
    def short_path(self) -> str:
        """The path without the `library/` of Docker Hub's official images."""
        short = self.path.removeprefix(_OFFICIAL)
        return self.path if "/" in short else short

    @property
    def swarm_name(self) -> str:
        """The NAME:TAG by which a swarm would know the image as its own. Empty if the reference names a registry."""
        return "" if self.registry else f"{self.short_path}:{self.tag or DEFAULT_TAG}"

    @property
    def familiar(self) -> str:
        """NAME[:TAG] as users write it for Docker Hub and for the swarm's own images."""
        return self.shortened().without_digest

    def qualified(self, default_registry: str = "") -> ImageReference:
        """The reference with all defaults filled in, as nodes pull and store it: `docker.io/library/web:latest`.

        Other registries than Docker Hub keep their spelling, because a host finds its certificates and mirrors by it."""
        registry, path = self.registry or default_registry or PUBLIC_REGISTRY, self.path
        if normal_registry(registry) == PUBLIC_REGISTRY:
            registry, path = PUBLIC_REGISTRY, path if "/" in path else _OFFICIAL + path
        return ImageReference(registry, path, self.tag or ("" if self.digest else DEFAULT_TAG), self.digest)

    def normalized(self, default_registry: str = "") -> ImageReference:
        """The qualified reference that is equal for all spellings of the image. Use it to compare, not to pull."""
        full = self.qualified(default_registry)
        return ImageReference(normal_registry(full.registry), full.path, full.tag, full.digest)

    def shortened(self, default_registry: str = "") -> ImageReference:
        """The reference without the registry, if that is the one that `qualified` adds."""
        if self.registry != (default_registry or PUBLIC_REGISTRY):
            return self
        return ImageReference("", self.path if default_registry else self.short_path, self.tag, self.digest)

    def with_digest(self, digest: str) -> ImageReference:
        """The reference with this digest. Raises InvalidArgument unless nodes can verify that kind of digest."""
        if not _PULLABLE_DIGEST.fullmatch(digest):
            raise InvalidArgument(f'"{digest}" is not a digest; it looks like sha256: and 64 hexadecimal digits')
        return ImageReference(self.registry, self.path, self.tag, digest)


def split_reference(text: str) -> ImageReference:
    """Splits any text into the parts of a reference, and checks none of them."""
    rest, _, digest = text.partition("@")
    head, slash, last = rest.rpartition("/")
    last, _, tag = last.partition(":")
    name = f"{head}{slash}{last}"
    first, _, path = name.partition("/")
    if slash and ("." in first or ":" in first or first == "localhost" or first.lower() != first):
        return ImageReference(first, path, tag, digest)
    return ImageReference("", name, tag, digest)


def parse_image_reference(text: str) -> ImageReference:
    """Splits and checks a reference. Raises InvalidArgument, which says which part is malformed."""
    if not text:
        raise InvalidArgument("an image is required, such as `nginx`, `registry:5000/team/web:1.2` or `web@sha256:…`")
    reference = split_reference(text)
    before_digest, at, digest = text.partition("@")
    if at and not _DIGEST.fullmatch(digest):
        raise _malformed(text, f"{digest!r} is not a digest: `sha256:` and 64 hexadecimal digits")
    if digest.startswith("sha256:") and not _SHA256.fullmatch(digest):
        raise _malformed(text, "a sha256 digest has 64 hexadecimal digits in lower case")
    if before_digest != reference.name and not _TAG.fullmatch(tag := reference.tag):
        raise _malformed(
            text, f"{tag!r} is not a tag: up to 128 letters, digits, '_', '.', '-', not beginning with '.' or '-'"
        )
    if is_bare_id(reference.name):
        raise _malformed(text, "64 hexadecimal digits are an image id, not a name; write `name@sha256:…`")
    if reference.registry and not _REGISTRY.fullmatch(reference.registry):
        raise _malformed(text, f"{reference.registry!r} is not a registry: HOST or HOST:PORT")
    for component in reference.path.split("/"):
        if not _COMPONENT.fullmatch(component):
            raise _malformed(text, _component_problem(component))
    if len(reference.name) > MAX_NAME_LENGTH:
        raise _malformed(text[:60] + "…", f"the name is longer than {MAX_NAME_LENGTH} characters")
    return reference


@lru_cache(maxsize=4096)
def repository_of(image: str, default_registry: str = "") -> str:
    """REGISTRY/PATH in the normal form, which is the same for all spellings and versions of the image."""
    return split_reference(image).normalized(default_registry).name


def registry_of(image: str, default_registry: str = "") -> str:
    """The registry that an image comes from, as logins name it."""
    return registry_name(split_reference(image).qualified(default_registry).registry)


def swarm_name(text: str) -> str:
    """`ImageReference.swarm_name` of what a user has sent. Raises InvalidArgument."""
    return parse_image_reference(text).swarm_name


def pin_to_digest(image: str, digest: str) -> str:
    """The reference with this digest in place of its own. Unchanged if `digest` is empty."""
    return f"{split_reference(image).without_digest}@{digest}" if digest else image


def is_registry(name: str) -> bool:
    """Whether image names can begin with `name` to mean a registry."""
    try:
        return parse_image_reference(f"{name}/image") == ImageReference(name, "image")
    except InvalidArgument:
        return False


def is_bare_id(text: str) -> bool:
    """Whether `text` is an image id without its `sha256:`."""
    return _IDENTIFIER.fullmatch(text) is not None


def _component_problem(component: str) -> str:
    if not component:
        return "a part of the name is empty"
    if component != component.lower():
        return f"{component!r} has upper-case letters; names are lower case"
    return f"{component!r} may have only a-z, 0-9 and single separators ('.', '_', '__', '-') between them"


def _malformed(text: str, problem: str) -> InvalidArgument:
    return InvalidArgument(f"image reference {text!r} is malformed: {problem}")
