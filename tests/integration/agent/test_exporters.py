"""The agent reads the metrics of a container, and reaches nothing else."""

import gzip
import random
from collections.abc import AsyncIterator

import pytest

from agent.containers.exporters import scrape
from tests.support.exporters import Exporters, exporters, ok

pytestmark = pytest.mark.root
PAGE = b"# HELP umbrellas In the stand.\n# TYPE umbrellas gauge\numbrellas 3\n"
GZIP = "Content-Encoding: gzip\r\n"


@pytest.fixture
async def task() -> AsyncIterator[Exporters]:
    async with exporters() as made:
        yield made


def redirect(location: str) -> bytes:
    return f"HTTP/1.0 307 Moved\r\nLocation: {location}\r\n\r\n".encode()


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "127.0.0.1", "127.0.0.7"])
async def test_the_page_arrives_unchanged_wherever_the_exporter_listens(task: Exporters, address: str) -> None:
    await task.serve(9100, lambda _: ok(PAGE), address)
    assert gzip.decompress((await scrape(task.pid, 9100, "/metrics")).page) == PAGE


@pytest.mark.parametrize(
    ("port", "base"),
    [
        (9100, "/"),
        (9100, ""),
        (9100, "http://localhost:9100/"),
        (9100, "http://127.0.0.1:9100/"),
        (80, "http://localhost/"),
        (80, "HTTP://LOCALHOST:80/"),
    ],
)
async def test_a_redirect_on_the_same_port_is_followed(task: Exporters, port: int, base: str) -> None:
    await task.serve(port, lambda path: ok(PAGE) if path == "/metrics/?a=b" else redirect(f"{base}metrics/?a=b"))
    assert gzip.decompress((await scrape(task.pid, port, "/metrics")).page) == PAGE


@pytest.mark.parametrize(
    "body", [gzip.compress(PAGE), gzip.compress(PAGE[:9]) + gzip.compress(PAGE[9:])], ids=["whole", "in parts"]
)
async def test_a_page_that_is_always_compressed_is_not_compressed_again(task: Exporters, body: bytes) -> None:
    await task.serve(9100, lambda _: ok(body, GZIP))
    assert gzip.decompress((await scrape(task.pid, 9100, "/metrics")).page) == PAGE


@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (redirect("http://localhost:9101/"), "a redirect to another host or port"),
        (redirect("//127.0.0.1:9101/"), "a redirect to another host or port"),
        (redirect("http://localhost/"), "a redirect to another host or port"),
        (redirect("http://localhost:x/"), "a redirect to another host or port"),
        (redirect("http://["), "a redirect to another host or port"),
        (redirect("/again"), "more than 3 redirects"),
        (b"HTTP/1.0 404 No\r\n\r\nsecret", "HTTP status 404 for /metrics"),
        (b"-ERR unknown command\r\n\r\n", "no complete HTTP response"),
        (b"", "no complete HTTP response"),
        (ok(PAGE, "Content-Length: 999\r\n"), "no complete HTTP response"),
        (ok(PAGE, GZIP), "the page's Content-Encoding is gzip, but"),
        (ok(gzip.compress(PAGE, mtime=0)[:-9], GZIP), "the page's Content-Encoding is gzip, but"),
        (ok(PAGE, "Content-Encoding: br\r\n"), "the page has a Content-Encoding other than gzip"),
        (None, "no complete response within 0.2 s"),
    ],
)
async def test_a_failure_has_its_reason_and_no_page(
    task: Exporters, monkeypatch: pytest.MonkeyPatch, response: bytes | None, problem: str
) -> None:
    if response is None:
        monkeypatch.setattr("agent.containers.exporters.EXPORTER_TIMEOUT", 0.2)
    await task.serve(9100, lambda _: response)
    await task.serve(9101, lambda _: ok(PAGE))
    found = await scrape(task.pid, 9100, "/metrics?key=secret")
    assert found.problem.startswith(problem) and "secret" not in found.problem and not found.page
    assert 9101 not in dict(task.requests)


@pytest.mark.slow
async def test_the_size_of_a_page_is_limited(task: Exporters) -> None:
    await task.serve(1, lambda _: ok(bytes(17 << 20)))
    await task.serve(2, lambda _: ok(random.Random(1).randbytes(4 << 20)))
    await task.serve(3, lambda _: ok(gzip.compress(bytes(17 << 20)), GZIP))
    await task.serve(4, lambda _: ok(gzip.compress(random.Random(1).randbytes(4 << 20), 0), GZIP))
    for port in (1, 2, 3, 4):
        assert (await scrape(task.pid, port, "/")).problem == "the page has over 16 MiB, or 3 MiB compressed"


async def test_a_closed_port_names_the_open_ones(task: Exporters) -> None:
    await task.serve(9101, lambda _: ok(PAGE))
    assert (await scrape(task.pid, 9100, "/")).problem == "the port is closed, and the task listens only on port 9101"


async def test_a_listener_on_a_foreign_address_leads_nowhere(task: Exporters) -> None:
    await task.serve(9100, lambda _: ok(PAGE), "192.0.2.9")
    assert (await scrape(task.pid, 9100, "/")).problem == "cannot assign requested address"


async def test_a_path_cannot_add_to_the_request(task: Exporters) -> None:
    await task.serve(9100, lambda _: ok(PAGE))
    await scrape(task.pid, 9100, "/ä b\r\nX: y")
    assert task.requests[0][1].startswith("GET /%C3%A4%20b%0D%0AX:%20y HTTP/1.1\r\nHost: localhost:9100\r\n")
