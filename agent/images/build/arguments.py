"""Passes build arguments to buildah.

Their values may be secrets, and every user of a host can read command lines. So most values go into buildah's
environment, which only root can read.

buildah's cache knows `ENV VERSION=$VERSION` by its text, and takes the layer that it built for another version
(github.com/containers/buildah/issues/5501). It does compare the names that an ARG declares. So each ARG declares one more
name, which changes with the values.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from hashlib import sha256

from swarm.errors import InvalidArgument

# Environment variables that change the behaviour of buildah, its libraries or git, which run as root on the host. Build
# arguments with these names go on the command line instead. They hold no secrets.
_HOST_VARIABLES = re.compile(
    r"PATH|HOME|TMPDIR|LC_\w+|GNUPGHOME|HOSTALIASES|RES_OPTIONS|LOCALDOMAIN|ZONEINFO"
    r"|(LD|GLIBC|GCONV|MALLOC|SSL_CERT|OPENSSL|XDG|DBUS|LISTEN|NOTIFY|CNI)_\w+"
    r"|_?(BUILDAH|CONTAINERS?|STORAGE|REGISTRIES|REGISTRY_AUTH|NETAVARK)_\w+|DOCKER_CONFIG|SSH_AUTH_SOCK"
    r"|GO(DEBUG|GC|MEMLIMIT|MAXPROCS|TRACEBACK|COVERDIR)"
    r"|GIT_(SSH\w*|ASKPASS|EXEC_PATH|CONFIG\w*|PROXY_COMMAND|TEMPLATE_DIR|TRACE\w*|ALLOW_PROTOCOL)"
)

# The first line of an ARG. A line that continues another instruction declares nothing.
_DECLARATION = re.compile(r"(?<!\\\n)^[ \t]*ARG[ \t].*", re.MULTILINE | re.IGNORECASE)
_MARK = " cache_key_"


def build_arguments(arguments: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Returns (command line options, environment variables). Raises InvalidArgument if a name is invalid."""
    words: list[str] = []
    environment: dict[str, str] = {}
    for name, value in arguments.items():
        if not name or "=" in name or "\0" in name + value:
            raise InvalidArgument(f'"{name}" cannot be a build argument; give it as NAME=VALUE')
        if _HOST_VARIABLES.fullmatch(name):
            words += ["--build-arg", f"{name}={value}"]
        else:
            words += ["--build-arg", name]
            environment[name] = value
    return words, environment


def with_cache_keys(instructions: str, arguments: Mapping[str, str]) -> str:
    """The instructions with one more name in each ARG, which depends on the ARG's values."""

    def extended(found: re.Match[str]) -> str:
        text = found[0].rstrip().removesuffix("\\").rstrip()
        end = found[0][len(text) :]
        values = [f"{name}={arguments[name]}" for name in dict.fromkeys(re.findall(r"\w+", text)) if name in arguments]
        return f"{text}{_MARK}{sha256(repr((text, values)).encode(errors='replace')).hexdigest()[:16]}={end}"

    return _DECLARATION.sub(extended, instructions)


def without_cache_keys(line: str) -> str:
    """A line of buildah's output as if the instructions were unchanged."""
    return re.sub(rf"{_MARK}\w+=", "", line)
