"""Replaces the pointer files of Git LFS with the large files, which it downloads through the server's batch API.

One request asks for the download URLs, and further requests fetch the files. The server may name other hosts for both.
Those hosts get only the headers that the server gives for them, never our credentials. We do not run `git-lfs`, because it
would pass some of those headers on at a redirect, and store each file twice.

Git puts the pointers back at each checkout. So each downloaded file also has a hard link in a cache directory, which
outlasts the checkout.
"""

import errno
import hashlib
import json
import os
import re
import shlex
import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from fnmatch import fnmatchcase
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from itertools import batched
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import urljoin

from swarm.host.tls import client_context

from orchestrator.features.delivery.sources.confined.limits import CACHE, TUNNEL_PORT
from orchestrator.features.delivery.sources.confined.programs import (
    SYSTEM_CAS,
    CommitRefused,
    CommitTooLarge,
    Credentials,
    RepositoryUnreadable,
    free_bytes,
    run,
)
from orchestrator.features.delivery.sources.confined.remotes import (
    HTTPS_PORT,
    Remote,
    parse_remote,
    server_for_messages,
)

MAX_POINTER = 1024  # bytes, by the specification
MAX_BATCH = 100  # objects; servers refuse more
MAX_REDIRECTS = 5
TIMEOUT = 60.0  # seconds of silence
_CHUNK = 1 << 20  # bytes
_LFS_CACHE = Path(CACHE, "lfs")
_MEDIA_TYPE = "application/vnd.git-lfs+json"
_POINTER = re.compile(rb"version https://git-lfs\.github\.com/spec/v1\s+oid sha256:([0-9a-f]{64})\s+size ([0-9]+)\s*")


class LfsPointer(NamedTuple):
    file: Path
    oid: str
    size: int

    @property
    def cache_path(self) -> Path:
        """The path at which the cache keeps the downloaded file.

        The path includes the file's mode, because all hard links to a file have the same mode."""
        return _LFS_CACHE / f"{self.oid}-{self.file.stat().st_mode:o}"


def remove_unused_cached_files() -> None:
    for file in _LFS_CACHE.glob("*"):
        if file.stat().st_nlink == 1:
            file.unlink()


def find_lfs_pointers(directory: Path, submodules: Sequence[Path]) -> Iterator[LfsPointer]:
    """Yields the LFS pointers in the directory, outside its submodules. It follows no links."""
    skipped = set(submodules)
    for parent, below, names in os.walk(directory):
        if skipped:
            below[:] = [each for each in below if Path(parent, each) not in skipped]
        for name in sorted(names):
            if os.lstat(f"{parent}/{name}").st_size > MAX_POINTER or (file := Path(parent, name)).is_symlink():
                continue
            if found := _POINTER.fullmatch(file.read_bytes()):
                yield LfsPointer(file, found[1].decode(), int(found[2]))


def is_excluded_from_fetch(path: PurePosixPath, patterns: str) -> bool:
    """Whether one of the patterns matches the path.

    `patterns` is the value of `lfs.fetchexclude`. As in .gitignore, one without a slash matches at any depth."""
    for written in patterns.split(","):
        pattern = written.strip().rstrip("/")
        candidates = map(str, (path, *path.parents)) if "/" in pattern else path.parts
        if any(fnmatchcase(each, pattern.lstrip("/")) for each in candidates):
            return True
    return False


class LfsDownloader:
    """Downloads the LFS files of one repository. `url` is the setting `lfs.url`, or empty."""

    def __init__(self, remote: Remote, credentials: Credentials, url: str) -> None:
        self._remote, self._credentials, self._url = remote, credentials, url
        self._server = (remote.host, HTTPS_PORT if remote.scheme == "ssh" else remote.port)
        self._tls, self._tls_elsewhere = (
            _tls_context_trusting(credentials.ca_file),
            _tls_context_trusting(credentials.ca_file, SYSTEM_CAS),
        )

    def replace(self, wanted: Sequence[LfsPointer]) -> None:
        """Replaces the pointers with their files, from the cache or the server.

        Raises RepositoryUnreadable if a download fails, CommitRefused if the files do not fit or are at a forbidden URL,
        and OSError if the disk fails."""
        _LFS_CACHE.mkdir(exist_ok=True)
        missing = [each for each in wanted if not _restore_from_cache(each)]
        if sum(each.size for each in missing) > free_bytes():
            raise CommitTooLarge
        for batch in batched(missing, MAX_BATCH, strict=False):
            with _translate_errors_for_lfs_file(batch[0]):
                answers = self._request_download_urls(batch)
            for pointer in batch:
                with _translate_errors_for_lfs_file(pointer):
                    self._download(pointer, answers[pointer.oid])
                with suppress(FileExistsError):  # another pointer names it too
                    pointer.cache_path.hardlink_to(pointer.file)

    def _discover_lfs_endpoint(self) -> dict[str, Any]:
        remote = self._remote
        if self._url and _server_of(self._url) != self._server:  # whoever can push could choose any host
            raise _ForbiddenLocation(
                f"{server_for_messages(self._url)}, not on the repository's own server; remove `lfs.url` from .lfsconfig"
            )
        if self._url or remote.scheme != "ssh":
            return {"href": self._url or f"{remote.url.rstrip('/').removesuffix('.git')}.git/info/lfs"}
        command = shlex.join(("git-lfs-authenticate", remote.path, "download"))
        answer = run(*self._credentials.ssh, f"-p{remote.port}", f"{remote.user}@{remote.host}", command)
        return dict(json.loads(answer))

    def _request_download_urls(self, batch: Sequence[LfsPointer]) -> dict[str, Any]:
        endpoint = self._discover_lfs_endpoint()
        objects = {each.oid: {"oid": each.oid, "size": each.size} for each in batch}
        body = json.dumps({"operation": "download", "transfers": ["basic"], "objects": list(objects.values())})
        headers = {"Accept": _MEDIA_TYPE, "Content-Type": _MEDIA_TYPE} | (endpoint.get("header") or {})
        with self._request(f"{endpoint['href'].rstrip('/')}/objects/batch", headers, body) as response:
            return {each["oid"]: each for each in json.load(response)["objects"]}

    def _download(self, pointer: LfsPointer, answer: Mapping[str, Any]) -> None:
        if error := answer.get("error"):
            raise RepositoryUnreadable(f"the server says: {error['message']}")
        action, digest = answer["actions"]["download"], hashlib.sha256()
        with self._request(action["href"], action.get("header") or {}) as response, pointer.file.open("wb") as file:
            while file.tell() <= pointer.size and (chunk := response.read(_CHUNK)):
                digest.update(chunk)
                file.write(chunk)
        if digest.hexdigest() != pointer.oid:
            raise RepositoryUnreadable("the download is damaged: it does not match the checksum in the commit")

    @contextmanager
    def _request(self, url: str, headers: Mapping[str, str], body: str | None = None) -> Iterator[HTTPResponse]:
        named = _server_of(url)
        for _ in range(MAX_REDIRECTS):
            target, server = parse_remote(url), _server_of(url)
            if target is None or (target.scheme != "https" and server != self._server):
                raise _ForbiddenLocation(
                    f"{server_for_messages(url)}, without HTTPS; configure the Git LFS server to return https:// URLs"
                )
            sent = {"User-Agent": "git-lfs (swarmd)", **(self._credentials.headers if server == self._server else {})}
            if server == named:  # a redirect to another host gets no token
                sent |= {name.title(): value for name, value in headers.items()}
            with closing(self._connect(target)) as connection:
                connection.request("POST" if body else "GET", target.path, body, sent)
                response = connection.getresponse()
                if response.status == HTTPStatus.OK:
                    yield response
                    return
                if not (location := response.getheader("Location")):
                    raise RepositoryUnreadable(f"the server says: {response.status} {_error_message(response)}")
                url = urljoin(url, location)
        raise RepositoryUnreadable("the server redirects too often")

    def _connect(self, target: Remote) -> HTTPSConnection:
        tls = self._tls if (target.host, target.port) == self._server else self._tls_elsewhere
        connection = HTTPSConnection(target.host, target.port, context=tls)
        try:
            with socket.create_connection((self._remote.host, TUNNEL_PORT), TIMEOUT) as tunnel:
                tunnel.sendall(f"{target.host}:{target.port}\n".encode())
                if refusal := tunnel.makefile(encoding="utf-8").readline().strip():
                    raise OSError(refusal)
                connection.sock = tls.wrap_socket(tunnel, server_hostname=target.host)
        except OSError as error:
            raise RepositoryUnreadable(f"cannot connect to {target.host}: {error}") from None
        return connection


def _restore_from_cache(pointer: LfsPointer) -> bool:
    """Replaces the pointer with its file from the cache, if an earlier poll has downloaded that.

    Returns whether it did."""
    if not (cached := pointer.cache_path).exists():
        return False
    pointer.file.unlink()
    pointer.file.hardlink_to(cached)
    return True


def _server_of(url: str) -> tuple[str, int] | None:
    return (remote.host, remote.port) if (remote := parse_remote(url)) else None


def _tls_context_trusting(*ca_files: Path) -> ssl.SSLContext:
    files = [str(file) for file in dict.fromkeys(ca_files) if file.exists()]
    tls = client_context(*files[:1])
    for file in files[1:]:
        tls.load_verify_locations(file)
    return tls


class _ForbiddenLocation(Exception):
    """An LFS file is at a URL that must not be used. The message says where the file is, and what to do."""


def _error_message(response: HTTPResponse) -> str:
    with suppress(ValueError, LookupError, TypeError):
        return str(json.loads(response.read(_CHUNK))["message"])
    return response.reason


@contextmanager
def _translate_errors_for_lfs_file(pointer: LfsPointer) -> Iterator[None]:
    name = f'the Git LFS file "{pointer.file}"'
    try:
        yield
    except _ForbiddenLocation as place:
        raise CommitRefused(
            f"{name} is at {place}, or list it in `lfs.fetchexclude` of .lfsconfig if the stack does not need it"
        ) from None
    except (RepositoryUnreadable, OSError, HTTPException) as error:
        if isinstance(error, OSError) and error.errno == errno.ENOSPC:
            raise CommitTooLarge from None
        raise RepositoryUnreadable(f"{name}: {error}") from None
    except ValueError, LookupError, TypeError, AttributeError:
        raise RepositoryUnreadable(f"{name}: the server's answer is not a valid Git LFS response") from None
