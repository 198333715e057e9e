"""Translates buildah's output for users: cleans up its progress messages and turns its failures into SwarmErrors."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from swarm.errors import (
    FailedPrecondition,
    InternalError,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)

from agent.host.disk import MAKE_ROOM
from agent.images.reference import PUBLIC_REGISTRY

# buildah prints these lines after the registry has sent an image's manifest.
PULLED = ("Getting image source signatures", "Copying ", "Writing manifest", "Storing signatures")
# buildah prints these messages when a RUN command fails, without a line feed before them.
_ENDINGS = re.compile(r"(?<!^)(?=process (?:failed to start|exited) with error: |subprocess exited with status )")
_NOISE = re.compile(
    r"(?:sub)?process exited with (?:status \d+|error: (?:exec: not started|exit status \d+))|: exit status \d+"
)
# buildah puts this before the error of the OCI runtime if a step's container cannot be created.
_CREATING = re.compile(r"^error running container: from \S+ creating container for \[.*?\]: (?=time=|the )")
_RUNTIME = re.compile(r"^(?:runc|crun) create failed: unable to start container process: ")
_RESOLVING = 'Resolving "'  # resolution of a short name; the next line shows the result
_UNHANDLED = "(UNHANDLED LOGLEVEL)"  # marks an unknown instruction; the final error message names it too
_COPIED = re.compile(r'checking on sources under "[^"]*": copier: stat: ("[^"]*"): no such file or directory')

_USEFUL_LINES = 3
# buildah 1.28 exits together with the step's command. On a busy host it may lose the command's last output.
_LOST = "with no output on stderr (buildah sometimes loses the last lines; build again to see them)"
_LONGEST = 500  # characters of buildah's output in an error message


class NoVariant(FailedPrecondition):
    """The image does not exist for the requested architecture."""


def separated(line: str) -> Iterator[str]:
    """Splits a line in which buildah joined several messages."""
    yield from (part for part in _ENDINGS.split(line) if part)


def progress_of(line: str) -> str:
    """Returns the progress message in a line of stderr, without the log format around it.

    Returns "" for internal messages, and for the final error, which `explain` handles.
    """
    if line.startswith(("Error: ", _RESOLVING)) or _NOISE.fullmatch(line) or _UNHANDLED in line:
        return ""
    line = _CREATING.sub("", line)
    framed = re.fullmatch(r'time="[^"]*" level=\w+ msg=(".*")', line)
    if framed is None:
        return line
    try:
        return _RUNTIME.sub("", str(json.loads(framed[1])))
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
    *("service unavailable", "bad gateway", "internal server error", "too many requests", "toomanyrequests"),
)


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
    if any(marker in lower for marker in _NOT_FOUND):
        return NotFound(f"{subject} was not found; push it to that registry first, or check its name")
    if any(marker in lower for marker in _DENIED):
        registry = (re.findall(r"\bimage ([^\s/]+)/", subject) or ["REGISTRY"])[-1]
        start = min(lower.index(marker) for marker in _DENIED if marker in lower)  # skips what was tried
        return PermissionDenied(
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


def explain_login(registry: str, stderr: str) -> SwarmError:
    """Like `explain`, for a login that was tried."""
    if "invalid username/password" in stderr or any(marker in stderr.lower() for marker in _DENIED):
        return PermissionDenied(f"the registry {registry} refuses this login: wrong user name or password")
    return FailedPrecondition(str(explain(f"the login for {registry} cannot be checked", stderr)))


def explain_build(subject: str, stderr: str) -> SwarmError:
    """Like `explain`, for a build. The cause may be the base image, or a step with its own error messages."""
    output, _, final = stderr.rpartition("Error: ")
    full = [line for line in stderr.splitlines() if "no space left on device" in line.lower()]
    if full:
        return explain(subject, full[-1])
    step = re.match(r'building at STEP "(.*?)": (.*)', final, re.DOTALL)
    reason = step[2] if step is not None else final
    if "docker://" in reason:
        # Prefer the first pattern: the second one lacks `docker.io/library`.
        base = (re.findall(r"Trying to pull (\S+)\.\.\.", output) or re.findall(r"docker://(\S+?):? ", reason))[-1:]
        error = explain(f"{subject}: the image {' '.join(base)} that it starts from", reason)
        if isinstance(error, NotFound) and not any(name.startswith(f"{PUBLIC_REGISTRY}/") for name in base):
            return NotFound(f"{error}; one of Docker Hub is called `{PUBLIC_REGISTRY}/library/NAME`")
        return error
    if step is None:
        return InternalError(f"{subject}: {_short(final) or 'buildah exited without an error message'}")
    what, why = step[1], " ".join(reason.partition(" &imagebuilder.Step")[0].split())
    why = why.removeprefix("while running runtime: ")
    why = _COPIED.sub(r"there is no \1 in what it copies from", why)
    if '"/<<' in why:
        why = (
            "this host's buildah copies here-documents only without variables and without other files; "
            "write <<'EOF' to keep each $, or `RUN cat <<EOF > FILE` to fill variables in"
        )
    shown = [progress_of(line) for line in output.splitlines()]
    useful = [line for line in shown if line and not line.startswith(("Trying to pull ", *PULLED))]
    exited = re.search(r"exit status \d+$", why) is not None
    words = [why, *useful[-_USEFUL_LINES:]] if exited else [why]
    lost = f" {_LOST}" if exited and not useful else ""
    return InternalError(f"{subject}: the step `{_short(what)}` failed: {_short('; '.join(words))}{lost}")


def _short(text: str) -> str:
    words = " ".join(text.split())
    return words if len(words) <= _LONGEST else words[:_LONGEST] + "…"
