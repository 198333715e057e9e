"""Finds out where an image comes from: from its registry, or from the mirrors that the host's configuration names.

`containers-registries.conf(5)` and `containers-certs.d(5)` describe the files. buildah and podman read them too.
"""

import json
import os
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.images.references import ImageReference, parse_image_reference

from agent.images.reference import parse

USER_CONFIGURATION = Path(".config/containers")
DROP_INS = "registries.conf.d"
HOST_CONFIGURATION = Path("/etc/containers")
_CERTIFICATES = "certs.d"
_BUILDAH_KEYS = ("credential-helpers", "registries")  # of a registries.conf; the latter begins its first format
_OTHER_FILES = ("CONTAINERS_REGISTRIES_CONF", "REGISTRIES_CONFIG_PATH")  # variables that name a registries.conf


@dataclass(frozen=True)
class PullSource:
    """A registry or mirror that has the image."""

    reference: ImageReference  # the image's name there
    insecure: bool = False  # the server may have any certificate, or none


def user_home() -> Path:
    """Returns the home directory of the daemon's user, or / if neither HOME nor /etc/passwd names one."""
    try:
        return Path.home()
    except RuntimeError:
        return Path("/")


def configuration_files(host: Path = HOST_CONFIGURATION) -> list[Path]:
    """Returns the configuration files for registries. Later ones override earlier ones.

    If the user has a registries.conf, the host's files do not count.
    """
    user = user_home() / USER_CONFIGURATION
    directories = [user] if (user / "registries.conf").is_file() else [host, user]
    files = [
        path
        for directory in directories
        for path in (directory / "registries.conf", *sorted((directory / DROP_INS).glob("*.conf")))
    ]
    return [path for path in files if path.is_file()]


def sources_of(wanted: ImageReference, texts: Iterable[str]) -> list[PullSource]:
    """Returns where to look for an image: first in the mirrors, last in its own registry.

    `texts` are those of the configuration files. Raises FailedPrecondition if they block the registry or are malformed.
    """
    try:
        registries: dict[str, Any] = {}
        for text in texts:  # within one file, the first entry for a prefix counts
            registries |= {_prefix(entry): entry for entry in reversed(_parsed(text).get("registry", []))}
        name = wanted.pullable
        fitting = [prefix for prefix in registries if _rest(name, prefix) is not None]
        if not fitting:
            return [PullSource(wanted)]
        prefix = max(fitting, key=len)
        registry, rest = registries[prefix], _rest(name, prefix) or ""
        if registry.get("blocked"):
            raise FailedPrecondition(f"image {wanted}: this host's configuration blocks the registry {prefix}")
        return [_source(wanted, entry, rest) for entry in _endpoints(registry, bool(wanted.digest))]
    except (tomllib.TOMLDecodeError, AttributeError, TypeError, InvalidArgument) as error:
        raise FailedPrecondition(
            f"image {wanted}: this host's configuration of registries is wrong: {error}"
        ) from error


@lru_cache(maxsize=32)
def _parsed(text: str) -> dict[str, Any]:
    """The content of a registries.conf.

    Callers must not change the result. Debian's long list of short names would slow each lookup."""
    return tomllib.loads(text)


def _prefix(registry: dict[str, Any]) -> str:
    return str(registry.get("prefix") or registry.get("location", "")).rstrip("/")


def _rest(name: str, prefix: str) -> str | None:
    """Returns what follows the prefix in the name of an image. None if the prefix does not match."""
    if prefix.startswith("*."):  # any subdomain
        host, suffix, rest = name.partition(prefix[1:])
        return rest if suffix and "/" not in host and rest[:1] in ("", "/", ":", "@") else None
    rest = name.removeprefix(prefix)
    return rest if prefix and rest != name and rest[:1] in ("", "/", ":", "@") else None


def _endpoints(registry: dict[str, Any], by_digest: bool) -> Iterator[dict[str, Any]]:
    unused = "tag-only" if by_digest else "digest-only"
    for mirror in registry.get("mirror", []):
        if mirror.get("pull-from-mirror") != unused and (by_digest or not registry.get("mirror-by-digest-only")):
            yield mirror
    yield registry


def _source(wanted: ImageReference, endpoint: dict[str, Any], rest: str) -> PullSource:
    location = str(endpoint.get("location", "")).rstrip("/")
    if not location:
        return PullSource(wanted, bool(endpoint.get("insecure")))
    if not parse_image_reference(f"{location}{rest}").registry:
        raise InvalidArgument(f"{location!r} does not begin with the address of a registry")
    return PullSource(parse(f"{location}{rest}"), bool(endpoint.get("insecure")))


def restricts_images(host: Path = HOST_CONFIGURATION, *, transport: str = "docker") -> bool:
    """Whether the host's policy requires signatures or rejects some images. Only buildah can apply it.

    `transport` is the policy's name for a kind of source; `docker` means registries."""
    places = (user_home() / USER_CONFIGURATION / "policy.json", host / "policy.json")
    try:
        policy: Any = next((json.loads(path.read_bytes()) for path in places if path.exists()), {})
        rules = {"": policy.get("default", []), **policy.get("transports", {}).get(transport, {})}.values()
        return any(rule["type"] != "insecureAcceptAnything" for each in rules for rule in each)
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return True  # buildah says what is wrong with the file


def needs_buildah(texts: Iterable[str]) -> bool:
    """Whether this host has settings that only buildah applies. `texts` are those of the registries.conf files."""
    proxies = (value for name, value in os.environ.items() if name.lower() in ("http_proxy", "https_proxy"))
    if restricts_images() or any(map(os.environ.get, _OTHER_FILES)) or any(one.startswith("socks") for one in proxies):
        return True
    with suppress(tomllib.TOMLDecodeError):  # `sources_of` reports it
        return any(_parsed(text).get(key) for text in texts for key in _BUILDAH_KEYS)
    return False


def certificates_of(registry: str, host: Path = HOST_CONFIGURATION) -> Path | None:
    """Returns the directory with the certificates for a registry, if there is one."""
    places = (user_home() / USER_CONFIGURATION, host, Path("/etc/docker"))
    return next((path for place in places if (path := place / _CERTIFICATES / registry).is_dir()), None)
