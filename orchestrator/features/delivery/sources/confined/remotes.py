"""Parses the URLs of Git repositories, and says whether a submodule is on the same server as its parent. Pure."""

import posixpath
import re
from typing import NamedTuple

HTTPS_PORT, SSH_PORT = 443, 22
_SERVER = r"((?P<user>[^@/]*)@)?(?P<host>\w[\w.-]*)"
_URL = re.compile(rf"(?P<scheme>https?|ssh|git)://{_SERVER}(:(?P<port>[0-9]{{1,5}}))?(?P<path>/\S*)")
_LIKE_SCP = re.compile(rf"{_SERVER}:(?!//)(?P<path>[\w~/.]\S*)")


class Remote(NamedTuple):
    scheme: str
    user: str
    host: str
    port: int
    path: str  # with ssh, it may be relative to the user's home

    @property
    def url(self) -> str:
        if self.scheme != "ssh":
            return f"https://{self.host}{'' if self.port == HTTPS_PORT else f':{self.port}'}{self.path}"
        if self.path.startswith("/"):
            return f"ssh://{self.user}@{self.host}:{self.port}{self.path}"
        return f"{self.user}@{self.host}:{self.path}"

    def submodule_remote(self, url: str) -> Remote | None:
        """Returns the repository at a submodule's `url`, or None if that is on another server.

        The result uses the protocol of this repository, so that the same credentials work."""
        if url.startswith(("./", "../")):
            return self._replace(path=posixpath.normpath(posixpath.join(self.path, url)))
        other = parse_remote(url)
        if other is None or other.host != self.host:
            return None
        if other.scheme == self.scheme:
            return self._replace(path=other.path) if other.port == self.port else None
        return self._replace(path=("/" if self.path.startswith("/") else "") + other.path.lstrip("/"))


def parse_remote(url: str) -> Remote | None:
    """Parses the URL of a repository. None if it names no server."""
    if not (found := _URL.fullmatch(url) or _LIKE_SCP.fullmatch(url)):
        return None
    scheme = found.groupdict().get("scheme", "ssh")
    port = int(found.groupdict().get("port") or (SSH_PORT if scheme == "ssh" else HTTPS_PORT))
    return Remote(scheme, found["user"] or "", found["host"].lower(), port, found["path"])


def server_for_messages(url: str) -> str:
    """Returns only the host and port of a URL, because the rest may contain a token that messages must not show."""
    remote = parse_remote(url)
    if remote is None:
        return "an unsupported URL"
    return remote.host if remote.port in (HTTPS_PORT, SSH_PORT) else f"{remote.host}:{remote.port}"
