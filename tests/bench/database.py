"""How long writes to compose-examples/postgres-ha pause, and how many confirmed rows it loses, in a lab of three hosts.

One customer orders through the floating address, the proxy and a web service, and gives a request up after 3 s.
The pause is the longest time between two confirmed orders. `on_servers` cuts the power of three test servers instead.
"""

import os
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from tests.bench.ours import usable
from tests.bench.reporting import report, say
from tests.support.postgres_ha import ROLES, Writes, running_shop
from tests.support.servers import load
from tests.support.servers.database import ORDER, Orders
from tests.support.servers.floating import ROUTE, TIMEOUT, cut_power, floating_site
from tests.support.waiting import eventually

NAMES = {"replica": "other standby", "sync_standby": "synchronous standby", "leader": "primary"}


def main(runs: int) -> None:
    usable()
    pauses: dict[tuple[str, str], list[float]] = defaultdict(list)

    def note(figure: str, writes: Writes) -> None:
        pauses[figure, "swarmctl"].append(writes.longest_pause)
        say(f"{figure}: {writes.longest_pause:.1f} s, {writes.lost} rows lost, load {os.getloadavg()[0]:.1f}")

    with tempfile.TemporaryDirectory() as directory, running_shop(Path(directory)) as shop, shop.archive():
        shop.lab.use_default_heartbeat()
        for _ in range(runs):
            for role in ROLES:
                note(f"power cut, {NAMES[role]}", shop.cut_power(shop.members()[role].node))
            shop.members()
            note("update of all services", shop.update())
        report(["swarmctl"], pauses, "pause, seconds")
        print(f"{len(shop.lost())} of {len(shop.confirmed)} confirmed rows were lost", flush=True)


def on_servers() -> None:
    """Each server loses power in turn while it has the floating address, under requests to a stateless site and writes."""
    usable()
    confirmed: set[str] = set()
    with floating_site() as swarm:
        site, orders = swarm.site, Orders(swarm)
        for host in site.hosts:
            swarm.move_to(host)
            role = NAMES[orders.roles()[host]] + (" and leader" if host is swarm.leader() else "")
            with load(site, [ROUTE] * 4, timeout=0.5) as requests, load(site, [ORDER], timeout=3) as writes:
                cut_power(host)
                eventually(lambda: site.laptop.run(f"curl -fsS -m 3 {ORDER}"), timeout=TIMEOUT, period=0.5)
                time.sleep(5)  # until the managers have noticed it too
            confirmed |= writes.tags
            pauses = f"the site paused for {requests.longest_pause:.2f} s, and writes for {writes.longest_pause:.1f} s"
            print(f"power cut, {role}: {pauses}; load {os.getloadavg()[0]:.1f}", flush=True)
            host.boot()
        print(f"{len(confirmed - orders.stored())} of {len(confirmed)} confirmed rows were lost", flush=True)
