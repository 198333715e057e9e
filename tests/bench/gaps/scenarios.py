"""The scenarios of bad links. Each leaves the swarm healthy, and raises Missed if it does not get there."""

import asyncio
import contextlib
import json
import random
import subprocess
import tarfile
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from orchestrator.lab import links
from orchestrator.lab.quickstart import BUSYBOX
from tests.bench.gaps.clients import BARE_PORT, Visitor, bare_server, visiting
from tests.bench.gaps.swarms import Host, OurSwarm, Swarm
from tests.bench.reporting import say
from tests.bench.scenarios import SETTLING, Figures
from tests.bench.subject import wait

# Seconds.
START = 15  # of each server
GAPS, REBOOTS = (3, 5, 10), (10, 40)
AFTERMATH = 12.0  # for which a gap is watched after its end, because the swarm's reaction can come later
TRANSFER_GAP, TRANSFER_PERIOD, TRANSFER_LIMIT = 4, 25, 100

MEGABITS, MEGABYTES = 8, 30
REPLICAS = 10
REPLICA_PORT, DATABASE_PORT = 18081, 18082


def _interrupt(seconds: float, *hosts: Host) -> None:
    async def together() -> None:
        await asyncio.gather(*(links.interrupt(host.link, seconds) for host in hosts))

    asyncio.run(together())


@contextlib.contextmanager
def _service(swarm: Swarm, name: str, *arguments: str) -> Iterator[None]:
    swarm.start(name, *arguments)
    try:
        yield
    finally:
        wait(swarm.healthy, f"{swarm.name}: healthy again")
        swarm.remove(name)
        wait(lambda: swarm.containers() == 0, f"{swarm.name}: no container left")


@contextlib.contextmanager
def _server(swarm: Swarm, name: str, port: int, *options: str) -> Iterator[Visitor]:
    """One replica on a worker, which is slow to start."""
    command = swarm.image, "/bin/sh", "-c", f"sleep {START}; exec httpd -f -p 80 -h /etc"
    with _service(swarm, name, "--constraint=node.role==worker", swarm.publishing(port), *options, *command):
        visitor = Visitor(swarm.hosts()[0], swarm.entrances(), port)
        wait(lambda: visitor.visit() and bool(swarm.places(name)), f"{swarm.name}: {name} serves")
        time.sleep(SETTLING)
        yield visitor


@contextlib.contextmanager
def _database(swarm: OurSwarm, name: str) -> Iterator[Visitor]:
    """A server whose volume has a copy with failover, as in the production example."""
    with _server(swarm, name, DATABASE_PORT, f"--mount=source={name},target=/data") as visitor:
        swarm.command("volume", "create", "--copies=1", "--every=15s", "--failover=30s", name)
        wait(lambda: _has_copy(swarm, name), f"{swarm.name}: {name} has a copy")
        time.sleep(2)  # the node gets its first lease with its next heartbeat
        yield visitor
    swarm.command("volume", "rm", "--force", name)


def _has_copy(swarm: OurSwarm, volume: str) -> bool:
    time.sleep(1)  # each look starts a command
    return any(
        volume in line and " ago" in line.partition("(copy,")[2] for line in swarm.command("volume", "ls").splitlines()
    )


# ------------------------------------------------------------------------------------------------------------- outages


def replica_under_gaps(swarm: Swarm) -> Figures:
    with _server(swarm, "replica", REPLICA_PORT) as visitor:
        return _under_gaps(swarm, "replica", visitor)


def database_under_gaps(swarm: OurSwarm) -> Figures:
    with _database(swarm, "database") as visitor:
        return _under_gaps(swarm, "database", visitor)


def _under_gaps(swarm: Swarm, service: str, visitor: Visitor) -> Figures:
    """The outages are those beyond that of a bare server on the same host."""
    figures = {}
    for seconds in GAPS:
        ((task, host),) = swarm.places(service).items()
        bare = Visitor(swarm.hosts()[0], [host], BARE_PORT)
        with bare_server(host), visiting(visitor, bare):
            wait(bare.visit, "the bare server")
            began = time.monotonic()
            _interrupt(seconds, host)
            time.sleep(seconds + AFTERMATH)
            _await_rest(swarm, service, visitor)
        say(f"{swarm.name}: a gap of {seconds} s costs a bare server {bare.outage(began):.1f} s")
        extra = round(visitor.outage(began) - bare.outage(began), 1)  # visitors pause between requests
        figures[f"gap {seconds} s, {service}: extra outage, s"] = max(extra, 0)
        figures[f"gap {seconds} s, {service}: restarts"] = float(task not in swarm.places(service))
    return figures


def _await_rest(swarm: Swarm, service: str, visitor: Visitor) -> None:
    wait(lambda: swarm.healthy() and swarm.containers() == len(swarm.places(service)) == 1, f"{swarm.name}: one task")
    now = time.monotonic()
    wait(lambda: visitor.is_served_since(now), f"{swarm.name}: {service} serves again")


def dead_database(swarm: OurSwarm) -> Figures:
    with _database(swarm, "orphan") as visitor:
        (host,) = swarm.places("orphan").values()
        began = time.monotonic()
        swarm.lab.cut(host.name)  # or its kernel would close the connections of the killed processes
        swarm.lab.kill(host.name)
        try:
            wait(visitor.visit, f"{swarm.name}: the database serves again")
            return {"dead host → database serves, s": time.monotonic() - began}
        finally:
            swarm.boot(host)


def switch_reboots(swarm: Swarm) -> Figures:
    """It leaves the swarm with one manager."""
    swarm.keep_one_manager()
    figures = {}
    for seconds in REBOOTS:
        service = f"spread{seconds}"
        wait(swarm.healthy, f"{swarm.name}: healthy with one manager")
        with _service(swarm, service, f"--replicas={REPLICAS}", swarm.image, "/bin/sleep", "100000"):
            wait(lambda service=service: swarm.running(service) == REPLICAS, f"{swarm.name}: {REPLICAS} running")
            before = swarm.places(service)
            _interrupt(seconds, *swarm.hosts())
            time.sleep(seconds + AFTERMATH)
            wait(swarm.healthy, f"{swarm.name}: healthy again")
            moved = before.keys() - swarm.places(service).keys()
            figures[f"switch off {seconds} s: moved, of {REPLICAS}"] = float(len(moved))
    return figures


# ----------------------------------------------------------------------------------------------------------- transfers


def image_transfer(swarm: Swarm) -> Figures:
    """To the last host, whose link is bad."""
    host = swarm.hosts()[-1]
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory, contextlib.ExitStack() as services:
        archive, noise = Path(directory, "image.tar"), Path(directory, "noise")
        noise.write_bytes(random.randbytes(MEGABYTES * 10**6))
        with tarfile.open(archive, "w") as tar:
            tar.add(Path(BUSYBOX).resolve(), "busybox")
            tar.add(noise, "noise")
        size = len(zlib.compress(archive.read_bytes(), 1))
        image = services.enter_context(swarm.offering(archive, "large"))
        service = _service(swarm, "large", swarm.only_on(host), image, "/busybox", "sleep", "100000")
        return _transfer(
            "image", host, size, lambda: services.enter_context(service), lambda: swarm.running("large") > 0
        )


def copy_transfer(swarm: OurSwarm) -> Figures:
    """The first copy of a volume on the last host, whose link is bad."""
    host, name = swarm.hosts()[-1], "files"
    with _service(swarm, name, swarm.only_on(host), f"--mount=source={name},target=/data", swarm.image):
        wait(lambda: swarm.running(name) > 0, f"{swarm.name}: {name} runs")
        swarm.command("exec", name, "dd", "if=/dev/urandom", "of=/data/noise", "bs=1000000", f"count={MEGABYTES}")
        swarm.command("service", "update", "--detach", f"--constraint-rm=node.hostname=={host.name}", name)
        begin = partial(swarm.command, "volume", "create", "--copies=1", name)
        figures = _transfer("copy", host, MEGABYTES * 10**6, begin, lambda: _has_copy(swarm, name))
    swarm.command("volume", "rm", "--force", name)
    return figures


def _transfer(what: str, host: Host, size: int, begin: Callable[[], object], is_done: Callable[[], bool]) -> Figures:
    """The bytes include headers, and the host's other traffic."""
    asyncio.run(links.limit_rate(host.link, MEGABITS))
    try:
        before, began, gaps = _bytes(host), time.monotonic(), 0
        begin()
        while not (has_ended := is_done()) and (seconds := time.monotonic() - began) < TRANSFER_LIMIT:
            if seconds // TRANSFER_PERIOD > gaps:
                gaps += 1
                _interrupt(TRANSFER_GAP, host)
            time.sleep(0.2)
        sent = max(now - earlier for now, earlier in zip(_bytes(host), before, strict=True))
        return {
            f"{what} over gaps: bytes ÷ size": sent / size,
            f"{what} over gaps: s": time.monotonic() - began,
            f"{what} over gaps: unfinished": float(not has_ended),
        }
    finally:
        asyncio.run(links.mend(host.link))


def _bytes(host: Host) -> tuple[int, int]:
    """Received and sent."""
    shown = subprocess.check_output(["ip", "-n", host.namespace, "-json", "-stats", "link", "show", "eth0"], timeout=60)
    counters = json.loads(shown)[0]["stats64"]
    return counters["rx"]["bytes"], counters["tx"]["bytes"]
