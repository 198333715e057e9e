"""An upload through our proxy over a link with a long round trip, by HTTP/1.1 and HTTP/2 in turn. It needs no lab."""

import json
import statistics
import tempfile
import time
from pathlib import Path

from tests.support.https.proxy_node import running_application, running_node, service, snapshot, task
from tests.support.https.site import Site
from tests.support.slow_link import ROUND_TRIP, slow_link

DOMAIN = "bench.test"
MEGABYTES = 30
AIM = 0.5  # the speed of HTTP/2, as a share of that of HTTP/1.1


def main(runs: int) -> None:
    with (
        tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory,
        running_application("bench") as port,
        running_node(Path(directory, "proxy")) as node,
        slow_link("127.0.0.1", node.host.ports[1]) as link,
    ):
        node.apply(snapshot([service("bench", DOMAIN)], [task("bench", "task", port)]))
        file, site = Path(directory, "upload"), Site(DOMAIN, "127.0.0.1", port=link.port)
        file.write_bytes(bytes(MEGABYTES * 10**6))
        rounds = [(_speed(site, "1.1", file), _speed(site, "2", file)) for _ in range(runs)]
    first, second = map(statistics.median, zip(*rounds, strict=True))
    ratios = [http2 / http1 for http1, http2 in rounds]
    print(f"an upload of {MEGABYTES} MB with a round trip of {ROUND_TRIP * 1000:.0f} ms:")
    print(f"  HTTP/1.1 {first:.1f} MB/s, HTTP/2 {second:.1f} MB/s")
    spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"
    print(f"  HTTP/2 ÷ HTTP/1.1: {spread}; the aim is at least {AIM}", flush=True)


def _speed(site: Site, version: str, file: Path) -> float:
    """In MB/s, including the handshakes."""
    began = time.monotonic()
    answer = site.curl(version, "--upload-file", str(file))
    assert json.loads(answer)["size"] == file.stat().st_size
    return MEGABYTES / (time.monotonic() - began)
