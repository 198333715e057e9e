"""The real restic of Debian 12 and 13, with a directory or a failing S3 server as its target."""

import hashlib
import os
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from swarm.host.restic import Restic
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.types_pb2 import BackupPlan

from tests.support import s3
from tests.support.programs import program

SECRET = f"RESTIC_PASSWORD=a\n{s3.KEYS}AWS_DEFAULT_REGION=us-east-1"
DAY = 24 * 3600


def restic(
    target: object, *, has_backups: bool = False, secret: str = SECRET, cluster_id: str = "ours", volume: str = "data"
) -> Restic:
    plan = BackupPlan(target=str(target), keep_last=1)
    return Restic(
        BackupRepository(
            plan=plan, volume=volume, secret=os.fsencode(secret), cluster_id=cluster_id, has_backups=has_backups
        )
    )


class FaultyS3(ThreadingHTTPServer):
    """Answers every read of an object with `status`, and notes which objects are written."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _S3Request)
        self.status, self.written = 404, list[str]()
        self.target = f"s3:http://127.0.0.1:{self.server_port}/bucket"


class _S3Request(BaseHTTPRequestHandler):
    server: FaultyS3

    def do_GET(self) -> None:
        self._answer(200 if self.path.rstrip("/") == "/bucket" else self.server.status)

    do_HEAD = do_GET

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.written.append(self.path)
        self._answer(200, hashlib.md5(body).hexdigest())

    def _answer(self, status: int, etag: str = "") -> None:
        self.send_response(status)
        self.send_header("ETag", f'"{etag}"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def faulty() -> Iterator[FaultyS3]:
    with FaultyS3() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture(autouse=True, params=["debian12", pytest.param("debian13", marks=pytest.mark.slow)])
def version(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(program("restic", request.param).parent), prepend=":")


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "my target").mkdir()
    return tmp_path / "my target"


@pytest.fixture
def content(tmp_path: Path) -> Path:
    (tmp_path / "scratch/content").mkdir(parents=True)
    return tmp_path / "scratch/content"
