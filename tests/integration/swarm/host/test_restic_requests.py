"""Providers bill requests. So pruning and reading back must fetch whole packs, and not each directory of each backup."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from swarm.v1.types_pb2 import ReadBack

from tests.support.volumes.restic import DAY, content, restic, version

__all__ = ["content", "version"]
pytestmark = pytest.mark.slow

DIRECTORIES = 300
FEW = 60  # requests: for locks, keys, lists, indexes and packs


class RestServer(ThreadingHTTPServer):
    """Keeps repositories in memory, with version 2 of restic's REST protocol, and counts the requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.files: dict[str, bytes] = {}
        self.requests: list[str] = []
        self.target = f"rest:http://127.0.0.1:{self.server_port}"


class _Request(BaseHTTPRequestHandler):
    server: RestServer

    def do_GET(self) -> None:
        files = dict(self.server.files)
        if self.path.endswith("/"):
            below = (name for name in files if name.startswith(self.path))
            listed = [{"name": name.removeprefix(self.path), "size": len(files[name])} for name in below]
            self._answer(200, json.dumps(listed).encode())
        elif self.path not in files:
            self._answer(404)
        elif wanted := self.headers["Range"]:
            first, last = wanted.removeprefix("bytes=").split("-")
            self._answer(206, files[self.path][int(first) : int(last) + 1 if last else None])
        else:
            self._answer(200, files[self.path])

    do_HEAD = do_GET

    def do_POST(self) -> None:
        self.server.files[self.path] = self.rfile.read(int(self.headers["Content-Length"] or 0))
        self._answer(200)

    def do_DELETE(self) -> None:
        del self.server.files[self.path]
        self._answer(200)

    def _answer(self, status: int, body: bytes = b"") -> None:
        self.server.requests.append(f"{self.command} {self.path}")
        self.send_response(status)
        self.send_header("Content-Type", "application/vnd.x.restic.rest.v2")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server() -> Iterator[RestServer]:
    with RestServer() as made:
        threading.Thread(target=made.serve_forever, args=(0.01,)).start()
        yield made
        made.shutdown()


async def test_requests_do_not_grow_with_the_directories(server: RestServer, content: Path, tmp_path: Path) -> None:
    repository = restic(server.target)
    await repository._run("init")  # `prepare` knows only the answers of the targets that users can name
    for day in (1, 2, 3):
        for number in range(DIRECTORIES):
            (content / str(number)).mkdir(exist_ok=True)
            (content / str(number) / "file").write_text(f"{number} on day {day}")
        newest = await repository.back_up(content, day * DAY)

    server.requests.clear()
    assert await repository.read_back(0, 30) == ReadBack.DAMAGE_NONE
    assert len(server.requests) > 3 * DIRECTORIES, "without a cache, each directory of each backup costs one"

    server.requests.clear()
    (tmp_path / "first").mkdir()
    assert await repository.read_back(0, 30, tmp_path / "first") == ReadBack.DAMAGE_NONE
    assert len(server.requests) < FEW

    server.requests.clear()
    (tmp_path / "second").mkdir()
    await repository.remove_old(tmp_path / "second")
    assert len(server.requests) < FEW
    assert await repository.backups() == [newest]
