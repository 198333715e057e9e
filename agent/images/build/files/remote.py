"""Downloads the files of `ADD URL`, and build contexts that a URL names."""

import asyncio
import hashlib
import os
import re
import string
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote, urljoin, urlsplit

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted
from swarm.builds import urls
from swarm.builds.limits import MAX_CONTEXT_BYTES

from agent.host.disk import check_room, make_room
from agent.images import confined
from agent.images.build.client import BuildClient
from agent.images.build.files import authorization, git
from agent.images.build.files.roots import file_errors, resolve
from agent.images.build.files.threads import in_thread
from agent.images.build.files.unpacking import is_archive
from agent.images.build.graph import Download, Git
from agent.images.registry.proxies import proxy_for

if TYPE_CHECKING:
    from swarm.http.client import Response

_REDIRECTS = (301, 302, 303, 307, 308)
_CHECKSUM = re.compile("sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128}")
_PIECE = 1 << 20


class Limits(NamedTuple):
    size_bytes: int = 32 << 30
    redirects: int = 10
    idle_seconds: float = 60.0
    total_seconds: float = 2 * 3600.0


LIMITS = Limits()


async def context(url: str, directory: Path, client: BuildClient, *, keep_git_directory: bool = False) -> Path:
    """Fetches a Git repository, a tar archive or a lone Dockerfile, and returns the context below the empty `directory`.

    Raises SwarmError."""
    if urls.is_git(url):
        return await git.checkout(Git(url, keep_git_directory), directory, client)
    downloaded, unpacked = directory / "downloaded", directory / "unpacked"
    with file_errors([directory]):
        for each in (downloaded, unpacked):
            each.mkdir()
        file = downloaded / "Dockerfile"
        await download(Download(url, file.name), downloaded, client, LIMITS._replace(size_bytes=MAX_CONTEXT_BYTES))
        if not await in_thread(lambda _: is_archive(file)):
            return downloaded
        root = await confined.unpack_context(file, unpacked)
        file.unlink()
        return root


async def download(source: Download, directory: Path, client: BuildClient, limits: Limits = LIMITS) -> None:
    """Writes the file into an empty directory, with mode 600 and the time of `Last-Modified`. Raises SwarmError."""
    from swarm.http.client import HttpError

    shown = urls.without_credentials(source.url).partition("?")[0]  # the query of a signed URL is a credential
    if source.checksum and not _CHECKSUM.fullmatch(source.checksum):
        raise InvalidArgument(f"--checksum={source.checksum} is invalid; use sha256: and 64 hexadecimal digits")
    path = resolve(directory, source.name)
    with file_errors([directory]):
        try:
            async with asyncio.timeout(limits.total_seconds), _get(source.url, client, limits) as (response, chunks):
                if not 200 <= response.status < 300:
                    kind = NotFound if response.status in (404, 410) else FailedPrecondition
                    raise kind(f"{shown} cannot be downloaded: the server responded with status {response.status}")
                await _check_size(_announced_size(response), directory, shown, limits)
                checksum = await _save(chunks, path, source.checksum.partition(":")[0] or "sha256", shown, limits)
        except HttpError as error:
            raise FailedPrecondition(f"{shown} cannot be downloaded: {error}") from error
        except ValueError:
            raise InvalidArgument(f"{shown} cannot be downloaded: its URL or that of a redirect is invalid") from None
        except TimeoutError as error:
            raise DeadlineExceeded(f"{shown} was not downloaded within {limits.total_seconds:g} s") from error
        if source.checksum and checksum != source.checksum:
            raise FailedPrecondition(f"{shown} has the checksum {checksum}, but --checksum expects {source.checksum}")
        path.chmod(0o600)
        modified = _modified(response)
        os.utime(path, (modified, modified))


@asynccontextmanager
async def _get(url: str, client: BuildClient, limits: Limits) -> AsyncIterator[tuple[Response, AsyncIterator[bytes]]]:
    """Opens a download, and follows redirects. Raises HttpError, ValueError."""
    from swarm.http.client import HttpError, stream

    credentials, trusted = await authorization.for_download(url, client), authorization.origin(url)
    for _ in range(limits.redirects + 1):
        if not urls.is_http(url):
            raise HttpError("only http:// and https:// are supported")
        headers = {"Authorization": credentials} if credentials and authorization.origin(url) == trusted else {}
        parts, proxy = urlsplit(url), proxy_for(url, os.environ)
        escaped = parts._replace(path=_escape(parts.path), query=_escape(parts.query)).geturl()
        async with stream("GET", escaped, headers, idle_timeout=limits.idle_seconds, proxy=proxy) as (response, chunks):
            if response.status not in _REDIRECTS or not response.get("location"):
                yield response, chunks
                return
        url = urljoin(url, _escape(response.get("location").encode("latin-1")))
    raise HttpError(f"it redirects more than {limits.redirects} times")


def _escape(text: str | bytes) -> str:
    """Percent-encodes spaces and what is not ASCII."""
    return quote(os.fsencode(text), safe=string.punctuation)


async def _save(chunks: AsyncIterator[bytes], path: Path, algorithm: str, shown: str, limits: Limits) -> str:
    """Writes the chunks to a file, and returns its checksum."""
    digest, pending, size = hashlib.new(algorithm), bytearray(), 0
    with path.open("xb") as file:

        def flush(_: object) -> None:
            digest.update(pending)
            file.write(pending)
            pending.clear()
            check_room(path.parent)

        async for chunk in chunks:
            size += len(chunk)
            if size > limits.size_bytes:
                raise _too_large(shown, limits)
            pending += chunk
            if len(pending) >= _PIECE:
                await in_thread(flush)
        await in_thread(flush)
    return f"{algorithm}:{digest.hexdigest()}"


def _announced_size(response: Response) -> int:
    length = response.get("content-length")
    return int(length) if length.isdecimal() else 0


async def _check_size(size: int, directory: Path, shown: str, limits: Limits) -> None:
    if size > limits.size_bytes:
        raise _too_large(shown, limits)
    await make_room(directory, size)


def _too_large(shown: str, limits: Limits) -> ResourceExhausted:
    return ResourceExhausted(f"{shown} is larger than {limits.size_bytes >> 20} MiB, which is the limit for a download")


def _modified(response: Response) -> float:
    try:
        return parsedate_to_datetime(response.get("last-modified")).timestamp()
    except ValueError, OverflowError:
        return 0
