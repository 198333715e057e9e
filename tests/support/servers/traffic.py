"""Load from the laptop, which counts the requests that get no answer."""

from __future__ import annotations

import contextlib
import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from tests.support.servers.site import Site
from tests.support.waiting import eventually

# One client for each URL. Each request has a new connection and no retry.
CLIENTS = r"""
import os, sys, threading, time, urllib.request

def ask(url):
    while True:
        try:
            urllib.request.urlopen(url, timeout=30).read()
            os.write(1, b"answered\n")
        except Exception as error:
            os.write(1, f"{time.strftime('%T')} {url}: {error!r}\n".encode())
        if stop.wait(0.05):
            return

stop = threading.Event()
for url in sys.argv[1:]:
    threading.Thread(target=ask, args=[url]).start()
sys.stdin.read()
stop.set()
"""


@dataclass
class Requests:
    answered: int = 0
    lost: list[str] = field(default_factory=list)  # when, where and why


@contextlib.contextmanager
def load(site: Site, urls: Sequence[str]) -> Iterator[Requests]:
    """Asks each URL up to 20 times a second while the block runs. The result is filled in when the block ends."""
    requests = Requests()
    command = site.laptop.command("exec " + shlex.join(["python3", "-c", CLIENTS, *urls]))
    with tempfile.TemporaryFile("a+") as log:
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log) as clients:
            eventually(lambda: os.fstat(log.fileno()).st_size > 0, timeout=120)
            yield requests
        assert clients.returncode == 0
        log.seek(0)
        lines = log.read().splitlines()
    requests.answered = lines.count("answered")
    requests.lost = [line for line in lines if line != "answered"]
