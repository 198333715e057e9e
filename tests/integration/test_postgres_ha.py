"""The files of compose-examples/postgres-ha, without a swarm."""

import os
import re
import runpy
import subprocess
import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import yaml

from tests.support.examples import EXAMPLES
from tests.support.ports import free_port
from tests.support.waiting import eventually

FILES = EXAMPLES / "postgres-ha/files"


@pytest.mark.parametrize("is_clone", [True, False])
def test_only_the_original_archives_its_backlog(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_clone: bool
) -> None:
    segment, mark = tmp_path / "pg_wal/01", tmp_path / "pg_wal/archive_status/01.ready"
    mark.parent.mkdir(parents=True)
    segment.touch()
    mark.touch()
    start = runpy.run_path(str(FILES / "member.py"))["start"]
    start.__globals__.update(DATA=tmp_path, LAST_RESTORE=tmp_path / "none", IS_CLONE=is_clone)
    start.__globals__.update(etcd=lambda *_: {}, settings_of_clone=lambda: "")
    monkeypatch.setattr(os, "fork", os.getpid)
    monkeypatch.setattr(os, "execvp", lambda *_: None)
    start()
    assert segment.exists() and mark.exists() != is_clone


def test_each_service_that_waits_for_other_hosts_has_time_for_their_images() -> None:
    services = yaml.safe_load((FILES.parent / "compose.yaml").read_text())["services"]
    waiting = {name for name, each in services.items() if "x-readiness" in each}
    assert waiting and waiting == {name for name, each in services.items() if "x-start-timeout" in each}


@pytest.mark.root
@pytest.mark.parametrize("status", [200, 503])
def test_db_is_ready_only_if_the_server_that_counts_as_up_is_the_primary(tmp_path: Path, status: int) -> None:
    class Patroni(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.end_headers()

    def ask() -> int:
        with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
            connection.request("GET", "/primary")
            return connection.getresponse().status

    with ExitStack() as running:
        patroni, port = running.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Patroni)), free_port()
        threading.Thread(target=patroni.serve_forever, daemon=True).start()
        running.callback(patroni.shutdown)
        text = (FILES / "haproxy.cfg").read_text()
        for pattern, replacement in {
            "default-server .*": "",  # no check has run yet
            "parse-resolv-conf": "",
            "bind :5432": "bind unix@db",
            "127.0.0.1:8008": f"127.0.0.1:{port}",
            r"postgres2:\d+": f"127.0.0.1:{patroni.server_port}",
            r"postgres[13]:\d+": "unix@absent disabled",
        }.items():
            text = re.sub(pattern, replacement, text)
        (tmp_path / "haproxy.cfg").write_text(text)
        running.callback(running.enter_context(subprocess.Popen(["haproxy", "-f", "haproxy.cfg"], cwd=tmp_path)).kill)
        assert eventually(ask) == status
