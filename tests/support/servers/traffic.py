"""Load from the laptop, which counts the requests that get no answer."""

import contextlib
import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from tests.support.servers.site import Site
from tests.support.waiting import eventually

# One client for each URL. No request is retried.
CLIENTS = r"""
import http.client, os, sys, threading, time, urllib.parse

timeout, keep_alive, urls = float(sys.argv[1]), sys.argv[2] == "True", sys.argv[3:]

def ask(url):
    parts = urllib.parse.urlsplit(url)
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    connection = kind(parts.netloc, timeout=timeout)  # it connects again after it was closed
    while True:
        try:
            connection.request("GET", parts.path, headers={} if keep_alive else {"Connection": "close"})
            response = connection.getresponse()
            response.read()
            assert response.status == 200, response.status
            os.write(1, f"answered {time.monotonic()} {response.getheader('ETag', '')}\n".encode())
        except Exception as error:
            connection.close()
            os.write(1, f"{time.strftime('%T')} {url}: {error!r}\n".encode())
        if stop.wait(0.05):
            return

stop = threading.Event()
for url in urls:
    threading.Thread(target=ask, args=[url]).start()
sys.stdin.read()
stop.set()
"""


@dataclass
class Requests:
    answered: int = 0
    lost: list[str] = field(default_factory=list)  # when, where and why
    tags: set[str] = field(default_factory=set)  # the ETags of the responses
    longest_pause: float = 0.0  # seconds between two responses, to any clients


@contextlib.contextmanager
def load(site: Site, urls: Sequence[str], *, timeout: float = 30, keep_alive: bool = False) -> Iterator[Requests]:
    """Asks each URL up to 20 times a second while the block runs. The result is filled in when the block ends."""
    requests = Requests()
    command = site.laptop.command(
        "exec " + shlex.join(["python3", "-c", CLIENTS, str(timeout), str(keep_alive), *urls])
    )
    with tempfile.TemporaryFile("a+") as log:
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log) as clients:
            eventually(lambda: os.fstat(log.fileno()).st_size > 0, timeout=120)
            yield requests
        assert clients.returncode == 0
        log.seek(0)
        lines = log.read().splitlines()
    times = sorted(float(line.split()[1]) for line in lines if line.startswith("answered"))
    requests.answered = len(times)
    requests.tags = {tag for line in lines if line.startswith("answered") for tag in line.split()[2:]}
    requests.lost = [line for line in lines if not line.startswith("answered")]
    requests.longest_pause = max((later - earlier for earlier, later in pairwise(times)), default=0.0)
