"""What must happen to build instructions before buildah gets them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.errors import InvalidArgument

# What `commit --change` may say, as in Docker. These change the image's configuration and none of its files.
_CHANGES = (
    "CMD",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "HEALTHCHECK",
    "LABEL",
    "ONBUILD",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
)


def check_changes(changes: Iterable[str]) -> None:
    """Raises InvalidArgument."""
    for line in "\n".join(changes).replace("\\\n", " ").splitlines():
        words = line.split()
        if words and not words[0].startswith("#") and words[0].upper() not in _CHANGES:
            raise InvalidArgument(f"{words[0][:80]} is not a valid change command; there are {', '.join(_CHANGES)}")
