"""ADD and build contexts download from real servers on loopback."""

import gzip
import hashlib
import socket
import stat
import tarfile
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError

from agent.images.build.files import remote
from agent.images.build.graph import Download
from tests.support.hostile_archives import tar
from tests.support.images.build_sources import Client, Page, Site, serving
from tests.support.trees import read_tree


async def test_a_download_follows_redirects_and_has_dockers_mode_and_time(site: Site, directory: Path) -> None:
    content = bytes(range(256)) * 10_000
    site.pages["/caf%C3%A9%201?a=%2F"] = 302, {"Location": "real"}, b""
    site.pages["/real"] = 200, {"Last-Modified": "Thu, 01 Jan 1970 00:16:40 GMT"}, content
    checksum = f"sha256:{hashlib.sha256(content).hexdigest()}"
    await remote.download(Download(f"{site.url}/café 1?a=%2F", "f", checksum), directory, Client())
    status = (directory / "f").stat()
    assert ((directory / "f").read_bytes(), stat.S_IMODE(status.st_mode), status.st_mtime) == (content, 0o600, 1000)


@pytest.mark.parametrize(
    ("page", "checksum", "sentence"),
    [
        ((404, {}, b""), "", "responded with status 404"),
        ((200, {}, b"x"), "sha256:" + "0" * 64, "has the checksum sha256:2d7116.*, but --checksum expects sha256:000"),
        ((200, {"Content-Length": "10"}, b"cut"), "", "no valid HTTP response"),
        ((200, {"Content-Length": str(1 << 40)}, b""), "", "larger than 1 MiB"),
        ((200, {}, bytes((1 << 20) + 1)), "", "larger than 1 MiB"),
        ((302, {"Location": "/f?signature=hidden"}, b""), "", "redirects more than 10 times"),
        ((302, {"Location": "file:///nowhere"}, b""), "", "only http:// and https://"),
        ((302, {"Location": "http://[/"}, b""), "", "that of a redirect is invalid"),
    ],
    ids=range(8),
)
async def test_failures_name_the_url_without_credentials(
    page: Page, checksum: str, sentence: str, site: Site, directory: Path
) -> None:
    site.pages["/f?signature=hidden"] = page
    source = Download(site.url.replace("//", "//me:hidden@") + "/f?signature=hidden", "f", checksum)
    with pytest.raises(SwarmError, match=sentence) as raised:
        await remote.download(source, directory, Client(), remote.Limits(size_bytes=1 << 20))
    assert str(raised.value).startswith(f"{site.url}/f ") and "hidden" not in str(raised.value)


async def test_a_malformed_checksum_is_refused_before_the_download(site: Site, directory: Path) -> None:
    with pytest.raises(InvalidArgument, match="--checksum=md5:1 is invalid"):
        await remote.download(Download(site.url, "f", "md5:1"), directory, Client())
    assert not site.authorizations


@pytest.mark.parametrize(
    ("user", "secrets", "header"),
    [("me:p%40ss@", {}, "Basic bWU6cEBzcw=="), ("", {"HTTP_AUTH_TOKEN_127.0.0.1": b"token\r\n"}, "Bearer token")],
)
async def test_credentials_do_not_follow_a_redirect_to_another_server(
    user: str, secrets: dict[str, bytes], header: str, site: Site, directory: Path
) -> None:
    with serving(directory) as other:
        site.pages = {"/a": (301, {"Location": "/b"}, b""), "/b": (307, {"Location": f"{other.url}/c"}, b"")}
        other.pages["/c"] = 200, {}, b""
        await remote.download(Download(site.url.replace("//", f"//{user}") + "/a", "f"), directory, Client(secrets))
    assert (site.authorizations, other.authorizations) == ([header, header], [""])


async def test_the_hosts_proxy_is_used(site: Site, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"HTTP_PROXY": site.url, "NO_PROXY": "", "no_proxy": ""}.items():
        monkeypatch.setenv(name, value)
    site.pages["http://files.invalid/f"] = 200, {}, b"through the proxy"
    await remote.download(Download("http://files.invalid/f", "f"), directory, Client())
    assert read_tree(directory) == {"f": "through the proxy"}


@pytest.mark.parametrize(
    ("limits", "kind"),
    [(remote.Limits(idle_seconds=0.05), FailedPrecondition), (remote.Limits(total_seconds=0.05), DeadlineExceeded)],
)
async def test_a_silent_server_is_given_up(limits: remote.Limits, kind: type[SwarmError], directory: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(kind, match=r"timed out|within 0\.05 s"):
        await remote.download(
            Download(f"http://127.0.0.1:{silent.getsockname()[1]}/", "f"), directory, Client(), limits
        )


@pytest.mark.parametrize(
    ("content", "files"),
    [
        (b"FROM scratch\n", {"Dockerfile": "FROM scratch\n"}),
        pytest.param(gzip.compress(tar([("a/b", tarfile.REGTYPE, "")])), {"a/b": "x"}, marks=pytest.mark.root),
    ],
    ids=["dockerfile", "archive"],
)
async def test_a_context_from_a_url(content: bytes, files: dict[str, str], site: Site, directory: Path) -> None:
    site.pages["/context"] = 200, {}, content
    assert read_tree(await remote.context(f"{site.url}/context", directory, Client())) == files
