"""What visitors notice when the holder of a floating address fails or restarts, and how soon replicas follow their load.

`address` uses three test servers. The pause after a power cut is the longest time without any response, for four clients
that give a request up after half a second. `autoscaling` uses a lab of one host.
"""

import contextlib
import os
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby, product

from tests.bench.ours import usable
from tests.bench.reporting import report, say
from tests.support.https.lab import HttpsLab
from tests.support.https.site import Site
from tests.support.lab import temporary_lab
from tests.support.servers import load
from tests.support.servers.floating import PUBLISHED, ROUTE, cut_power, floating_site

TARGET, RATE, REPLICAS = 10, 18, 2  # requests a second for each task; those of the first load; the tasks that it needs
WATCHED = 90  # seconds for which each load is watched


def address(runs: int) -> None:
    usable()
    pauses: dict[tuple[str, str], list[float]] = defaultdict(list)
    with floating_site() as swarm:
        site = swarm.site
        for _, leads in product(range(runs), (True, False)):
            holder, leader = swarm.settle(), swarm.leader()
            if (holder is leader) != leads:
                holder = next(host for host in site.hosts if (host is leader) == leads)
                swarm.move_to(holder)
            figure = f"power cut, {'leader' if holder is swarm.leader() else 'follower'}"
            with load(site, [ROUTE] * 4, timeout=0.5) as requests:
                cut_power(holder)
                swarm.holder()
                time.sleep(5)  # until the managers have noticed it too
            pauses[figure, "swarmctl"].append(requests.longest_pause)
            say(f"{figure}: {requests.longest_pause:.2f} s, load {os.getloadavg()[0]:.1f}")
            holder.boot()

        for name in ("reboot", "upgrade"):
            holder = swarm.settle()
            with load(site, [ROUTE, PUBLISHED]) as fresh, load(site, [ROUTE], keep_alive=True) as reused:
                (holder.reboot if name == "reboot" else swarm.upgrade)()
                swarm.settle()
            lost, pause = fresh.lost + reused.lost, max(fresh.longest_pause, reused.longest_pause)
            total = len(lost) + fresh.answered + reused.answered
            figures = f"{len(lost)} of {total} requests failed, longest pause {pause:.2f} s"
            print(f"{name}: {figures}, load {os.getloadavg()[0]:.1f}", *lost, sep="\n", flush=True)
    report(["swarmctl"], pauses)


def autoscaling() -> None:
    usable()
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.build_web()
        https = HttpsLab(lab)
        scaled = f"--replicas={REPLICAS}", "--autoscale-max=12", f"--autoscale-requests={TARGET}"
        https.deploy("shop", "--domain=shop.test", *scaled)
        site = https.site("shop.test")
        for rate in (RATE, 3 * RATE):
            counts: list[tuple[float, int]] = []
            with _visited(site, rate):
                began = time.monotonic()
                while time.monotonic() - began < WATCHED:
                    running = len(lab.running("shop"))
                    counts.append((time.monotonic() - began, running))
                    time.sleep(0.5)
            changes = (next(same) for _, same in groupby(counts, key=lambda each: each[1]))
            history = ", ".join(f"{count} after {seconds:.0f} s" for seconds, count in changes)
            print(f"{rate} requests a second: running tasks {history}; load {os.getloadavg()[0]:.1f}", flush=True)


@contextlib.contextmanager
def _visited(site: Site, rate: int) -> Iterator[None]:
    """Sends requests at fixed times, so a slow response does not lower the load."""
    done = threading.Event()

    def visit() -> None:
        due = time.monotonic()
        with contextlib.closing(site.connection()) as connection:
            while not done.wait(max(0, due - time.monotonic())):
                connection.request("GET", "/")
                connection.getresponse().read()
                due += 1 / rate

    with ThreadPoolExecutor() as pool:
        visitor = pool.submit(visit)
        try:
            yield
        finally:
            done.set()
    visitor.result()
