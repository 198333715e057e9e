"""Translates buildah's output for users: cleans up its progress messages and turns its failures into SwarmErrors."""

import json
import re

from swarm.basics.errors import (
    FailedPrecondition,
    InternalError,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from swarm.specs.images.references import ImageReference

from agent.host.disk import MAKE_ROOM

# buildah prints these lines after the registry has sent an image's manifest.
PULLED = ("Getting image source signatures", "Copying ", "Writing manifest", "Storing signatures")

_LONGEST = 500  # characters of buildah's output in an error message


class NoVariant(FailedPrecondition):
    """The image does not exist for the requested architecture."""


class UnknownFormat(FailedPrecondition):
    """The image has a format that only buildah reads."""


class ImageNotFound(NotFound):
    """The registry does not have the image."""


class RegistryDenied(PermissionDenied):
    """The registry refused access to the image."""


class RateLimited(Unavailable):
    """The registry wants fewer requests."""


class Unsupported(Unavailable):
    """The registry does not accept this kind of request."""


def progress_of(line: str) -> str:
    """Returns the progress message in a line of stderr, without the log format around it.

    Returns "" for the final error, which `explain` handles.
    """
    if line.startswith("Error: "):
        return ""
    framed = re.fullmatch(r'time="[^"]*" level=\w+ msg=(".*")', line)
    if framed is None:
        return line
    try:
        return str(json.loads(framed[1]))
    except ValueError:
        return line


_NOT_FOUND = (
    "manifest unknown",
    "name unknown",
    "not known to registry",
    "image not known",
    "no such image",
    "404 (not found)",
)
_DENIED = ("unauthorized", "authentication required", "access to the resource is denied", "denied:", "403 (forbidden)")
_UNKNOWN_CA = re.compile(r"pinging container registry ([^\s/]+): .*: certificate signed by unknown authority")
_UNREACHABLE = (
    *("connection refused", "no such host", "i/o timeout", "network is unreachable", "no route to host", "tls: "),
    *("x509:", "connection reset", "server gave http response", "context deadline exceeded", "timeout exceeded"),
    *("service unavailable", "bad gateway", "internal server error"),
)
_RATE_LIMITED = ("too many requests", "toomanyrequests")


def rate_limited(subject: str, registry: str) -> RateLimited:
    return RateLimited(
        f"{subject}: the registry's rate limit is reached, and `swarmctl login {registry}` may raise it; try again later"
    )


def skipped_blob(digest: str) -> str:
    """The line of progress for a layer that need not be transferred, in buildah's words."""
    return f"Copying blob {digest} skipped: already exists"


def unusable(subject: str, reason: str, kind: type[FailedPrecondition] = FailedPrecondition) -> FailedPrecondition:
    return kind(f"{subject} cannot be used, because {reason}; build and push it again")


def untrusted(registry: str) -> str:
    return (
        "the registry's certificate is not trusted; put that of its CA into "
        f"/etc/containers/certs.d/{registry}/ca.crt on every host"
    )


def explain(subject: str, stderr: str) -> SwarmError:
    """Turns buildah's error output into a SwarmError. `subject` says what failed, for example the image."""
    text = " ".join(re.sub(r'time="[^"]*" level=\w+ msg=', "", stderr).split())
    text = text.rpartition("Error: ")[2] or text
    short = text[-_LONGEST:] or "buildah exited without an error message"
    lower = text.lower()
    if "no space left on device" in lower or "disk quota exceeded" in lower:
        place = re.search(r"(/[^\s:\"]+): no space left", text)
        where = f" of {place[1]}" if place else ""
        return ResourceExhausted(f"{subject}: there is not enough space on the disk{where}; {MAKE_ROOM}")
    if 'could not find "netavark"' in lower:  # newer versions look for it even if they only store an image
        return FailedPrecondition(f"{subject}: buildah needs the program netavark; install the package netavark")
    return _about_image(subject, text, short)


def _about_image(subject: str, text: str, short: str) -> SwarmError:
    """Turns the message of a failure that is not the host's into a typed error."""
    lower = text.lower()
    if any(marker in lower for marker in _NOT_FOUND):
        return ImageNotFound(f"{subject} was not found; push it to that registry first, or check its name")
    registry = (re.findall(r"\bimage ([^\s/]+)/", subject) or ["REGISTRY"])[-1]
    if any(marker in lower for marker in _RATE_LIMITED):
        return rate_limited(subject, registry)
    if any(marker in lower for marker in _DENIED):
        start = min(lower.index(marker) for marker in _DENIED if marker in lower)  # skips what was tried
        return RegistryDenied(
            f"{subject}: the registry refused access; log in with `swarmctl login {registry}`, or check the image's name: "
            f"{text[start:][:_LONGEST]}"
        )
    if any(marker in lower for marker in _UNREACHABLE) or re.search(r"\beof\b", lower):  # EOF as a whole word
        unknown = _UNKNOWN_CA.search(text)
        problem = untrusted(unknown[1]) if unknown else f"the registry cannot be reached: {short}"
        return Unavailable(f"{subject}: {problem}")
    if "no image found in" in lower and "for architecture" in lower:
        return NoVariant(f"{subject} has no variant for this host's architecture: {short}")
    return InternalError(f"{subject}: {short}")


def explain_login(target: ImageReference, stderr: str) -> SwarmError:
    """Like `explain`, for a login that was tried."""
    is_wrong = "invalid username/password" in stderr
    return login_error(target, PermissionDenied(stderr) if is_wrong else explain(f"image {target}", stderr))


def login_error(target: ImageReference, error: SwarmError) -> SwarmError:
    """Turns the error about an image into one about the login for its registry."""
    if isinstance(error, PermissionDenied):
        return PermissionDenied(f"the registry {target.registry} refuses this login: wrong user name or password")
    reason = str(error).removeprefix(f"image {target}: ")
    return FailedPrecondition(f"the login for {target.registry} cannot be checked: {reason}")
