"""`swarmctl dashboard` as a process, with a browser that only notes its arguments."""

import os
import re
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from agent.host import processes
from tests.support.lab import SWARMCTL
from tests.support.managers.api import ServedApi
from tests.support.waiting import eventually


@contextmanager
def started(host: str, home: Path, browser: Path) -> Iterator[str]:
    """The printed link."""
    environment = {**os.environ, "HOME": str(home), "DISPLAY": ":9", "BROWSER": f"{browser} %s"}
    command = [str(SWARMCTL), "--host", host, "dashboard"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline().strip()
            interrupt_while_idle(process.pid)
            assert process.wait(30) == 130
        finally:
            process.kill()


def interrupt_while_idle(pid: int) -> None:
    """Any thread may get Ctrl-C. Linux prefers the one whose id is given."""
    eventually(lambda: processes.is_asleep(pid))
    threads = {int(path.name) for path in Path(f"/proc/{pid}/task").iterdir()} - {pid}
    for thread in sorted(threads, reverse=True):
        try:
            return os.kill(thread, signal.SIGINT)
        except ProcessLookupError:  # it has just ended
            continue
    raise AssertionError("the console has only its main thread")


@pytest.mark.slow
def test_the_browsers_arguments_name_only_a_private_file(tmp_path: Path) -> None:
    """Every user of the machine can read them. The file leads to the link, and goes when the link was used."""
    said, browser = tmp_path / "said", tmp_path / "browser"
    browser.write_text(f'#!/bin/sh\necho "$@" > {said}.new; mv {said}.new {said}\n')
    browser.chmod(0o700)
    with ServedApi(tmp_path / "control.sock") as api, started(api.host, tmp_path, browser) as link:
        assert len(link) <= 80
        eventually(said.exists)
        page = Path(said.read_text().strip().removeprefix("file://"))
        assert page.parent == tmp_path and page.stat().st_mode & 0o777 == 0o600
        assert re.findall(r"url=(.*)\"", page.read_text()) == [link]
        handlers = (urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
        with urllib.request.build_opener(*handlers).open(link) as answer:
            assert answer.status == 200 and b"<title>" in answer.read()
        eventually(lambda: not page.exists())
