"""What the visitors of the production example notice if one host of three half works, dies, or is replaced.

The lab, the shop with standbys, its visitors and the faults are those of `tests.soak`, but with the default heartbeat period.
A figure is the time from the fault until the end of the last failed request. Hosts with uploads need their failover.
A fault hits the host of each role in turn; `--runs` limits their number.
"""

import contextlib
import math
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from orchestrator.core.dispatcher.leader.fitness import RELAPSE_RECOVERY
from orchestrator.core.queries.tunnels import TUNNEL_SETTLE_TIME
from tests.bench.ours import usable
from tests.bench.reporting import say
from tests.bench.scale.swarm import large_swarm, until
from tests.soak import faults, maintenance, observing, rules, shop
from tests.soak.clients import OF_SHOP, ORDERS, PAGES, Clients, floating_address, stored
from tests.soak.limits import CONVERGENCE, RELEASE, Limits, lasting
from tests.soak.plan import SHOP, Fault, Kind
from tests.support.lab import isolate, temporary_lab
from tests.support.waiting import eventually

# The clients that each fault's aim is about, and the seconds in which they must be served again.
AIMS = {
    "tunnel": ([PAGES], 15),
    "tunnel-tcp": ([PAGES], 15),
    "hung-disk": ([ORDERS], 60),
    "read-only-disk": ([ORDERS], 60),
    "power-cut": (OF_SHOP, 60),
}
FIRST_ROLES = {"tunnel": "uploads", "tunnel-tcp": "address", "hung-disk": "database", "read-only-disk": "database"}
PARTS = (*AIMS, "replace", "forecast")
WATCHED = 45.0  # seconds at least, because the cure may interrupt clients that the fault did not
CALM = 10.0  # seconds without a failed request, after which a client counts as served


def main(parts: Sequence[str], runs: int) -> None:
    usable()
    os.environ["SWARM_CONTEXT"] = "default"  # no command may reach the swarm that the developer uses
    if set(parts) - {"forecast"}:
        with _production() as bench:
            for part in parts:
                if part == "replace":
                    bench.replace()
                elif part == "power-cut":
                    bench.suffer(part, bench.settled()["uploads"])
                elif part in AIMS:
                    bench.suffer_in_each_role(part, runs)
    if "forecast" in parts:
        forecast()


def _row(what: str, figures: str, *, is_met: bool) -> None:
    print(f"{'met' if is_met else 'MISSED':7}{what}: {figures}; load {os.getloadavg()[0]:.1f}", flush=True)


class Bench:
    def __init__(self, example: shop.Shop, clients: Clients) -> None:
        self._shop, self._lab, self._clients = example, example.lab, clients
        self._roles: dict[str, str] = {}
        self._lost: set[str] = set()  # the orders that earlier faults have cost

    def settled(self) -> dict[str, str]:
        """Waits until the swarm is whole. Returns the host of each role."""
        lab = self._lab
        lab.wait_ready(timeout=RELAPSE_RECOVERY + CONVERGENCE)
        for problem in lasting(lambda: rules.ended(observing.problems(lab), ()), CONVERGENCE):
            say(f"status still says: {problem}")
        time.sleep(TUNNEL_SETTLE_TIME)  # a node that has just returned is no witness
        self._roles = {
            "uploads": lab.running(f"{SHOP}_web")[0].node,
            "address": observing.holder(lab, self._clients.shop.address),
            "database": eventually(self._shop.primary).node,
            "leader": lab.leader(),
        }
        return self._roles

    def suffer_in_each_role(self, kind: str, runs: int) -> None:
        tried: set[str] = set()
        for _ in range(runs):
            roles = self.settled()
            host = next(roles[role] for role in (FIRST_ROLES[kind], *roles) if role not in tried)
            tried.update(self._roles_of(host))
            self.suffer(kind, host)
            if tried == set(roles):
                break

    def suffer(self, kind: str, host: str, *, heals: bool = True) -> None:
        clients, fault, (judged, aim) = self._clients, Fault(Kind(kind), host), AIMS[kind]
        clients.manager = next(each.name for each in self._lab.layout.managers if each.name != host)
        began = time.time()
        faults.inject(self._lab, [fault])
        time.sleep(WATCHED)
        outages = self._outages(began)
        figures = [f"{client} {seconds:.0f} s" for client, seconds in outages.items()]
        named = 0.0
        if fault.kind != Kind.POWER_CUT:
            named = self._named_after(began, host)
            figures.append(f"status names it after {named:.0f} s")
        if heals:
            faults.heal(self._lab, [fault])
        lost = self._newly_lost()
        _row(
            f"{kind} of {host} ({', '.join(self._roles_of(host))})",
            f"{', '.join(figures)}, {lost} orders lost; aim {aim} s",
            is_met=max(outages[client] for client in judged) <= aim and not lost and named < math.inf,
        )

    def replace(self) -> None:
        lab, old, new = self._lab, self.settled()["uploads"], "m4"
        self.suffer("power-cut", old, heals=False)
        began = time.time()
        lab.add(new)
        isolate(lab, new)
        lab.remove(old)  # not earlier, or the new manager could join with the address of a voter
        lab.swarmctl("node", "replace", old, new, "--yes", timeout=RELEASE)
        took, host = time.time() - began, self.settled()["uploads"]
        probes = [(client, probe) for client, own in self._clients.since(began, OF_SHOP).items() for probe in own]
        failed = [f"{client} at {probe.error}" for client, probe in probes if probe.error]
        figures = [f"{took:.0f} s", f"{len(failed)} of {len(probes)} requests failed", *failed[:3]]
        _row(f"replacing {old}", ", ".join(figures), is_met=not failed)
        self.suffer("power-cut", host)

    def _roles_of(self, host: str) -> list[str]:
        return [role for role, its_host in self._roles.items() if its_host == host]

    def _outages(self, began: float) -> dict[str, float]:
        """Infinite for a client that is not served again."""

        def failing() -> list[str]:
            recent = self._clients.since(time.time() - CALM, OF_SHOP)
            return [client for client, own in recent.items() if not own or any(rules.outages(own))]

        unserved = lasting(failing, Limits().recovery)
        return {
            client: max((each.ended - began for each in rules.outages(own)), default=0.0)
            for client, own in self._clients.since(began, OF_SHOP).items()
        } | dict.fromkeys(unserved, math.inf)

    def _named_after(self, began: float, host: str) -> float:
        for reading in self._clients.readings.copy():
            if reading.span.began > began and any(
                (each.name, each.kind) == (host, "unfit") for each in reading.problems
            ):
                return reading.span.ended - began
        return math.inf

    def _newly_lost(self) -> int:
        confirmed = {each.name for each in self._clients.confirmed[ORDERS].copy()}
        found = eventually(lambda: stored(self._clients.shop, ORDERS), timeout=CONVERGENCE, period=1)
        lost = confirmed - found - self._lost
        self._lost |= lost
        return len(lost)


@contextlib.contextmanager
def _production() -> Iterator[Bench]:
    with (
        tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory,
        temporary_lab(3, 0, with_registry=False, encrypted=True, disks=True) as lab,
    ):
        maintenance.seal(lab)
        lab.swarmctl("swarm", "update", "--proxy-address", floating_address(lab))
        say("deploying the production example with standbys")
        with shop.running(lab, Path(directory), standbys=True) as example:
            lab.use_default_heartbeat()
            clients = Clients(lab, list, partial(observing.problems, lab), timeout=2.0)
            with clients.shopping():
                say("its visitors have started")
                yield Bench(example, clients)


def _seconds(call: Callable[[], object]) -> float:
    began = time.monotonic()
    call()
    return time.monotonic() - began


def forecast() -> None:
    """With real managers and simulated hosts."""
    with large_swarm(27) as swarm, ThreadPoolExecutor(1) as pool:
        swarm.connect()
        swarm.until_connected()
        for number in range(30):
            swarm.create(f"service{number}", 10)
        leader, calls = swarm.leader(), []
        until("the tasks", lambda: swarm.all_run(leader))
        command = pool.submit(swarm.timed, leader, "status", "--without", "each")
        while not command.done():
            calls.append(_seconds(leader.info))
            time.sleep(0.05)
        seconds = command.result()[1]
    figures = f"{seconds:.1f} s, slowest other call {max(calls):.2f} s; aim 3 s"
    _row("forecast for each of 30 nodes with 300 tasks", figures, is_met=seconds <= 3 and max(calls) < 0.5)
