"""Real managers with real faults. The clients' history must be linearizable, so no acknowledged write may be lost.

Three managers have their own namespaces, disks and daemons. Clients read and swap through all of them while one fault
follows another. Each fault lasts until the clients have made progress despite it. `-s` shows the steps.
"""

import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from tests.support import faults
from tests.support.lab import TestLab, temporary_lab
from tests.support.linearizability import violations
from tests.support.registers import Registers
from tests.support.waiting import eventually

SEED = int(os.environ.get("SWARM_TEST_SEED", "1"))
CLIENTS = 6
KEYS = tuple(f"r{number}" for number in range(8))
PROGRESS = 150  # operations that must succeed during each fault, and after it
ENOUGH = 2000  # operations in total
SMALL = "m3"
DISK_BYTES = 24 << 20

Fault = Callable[[], AbstractContextManager[object]]


@pytest.fixture
def managers() -> Iterator[TestLab]:
    """Three managers and no worker. The state of the last manager is on a small disk."""
    with temporary_lab(3, 0) as lab, lab.small_disk(SMALL, DISK_BYTES):
        yield lab


def schedule(lab: TestLab, certificates: faults.Certificates, rng: random.Random) -> Iterator[tuple[str, Fault]]:
    """The faults, one after the other. Each is chosen only when it starts, so that it hits the current leader."""
    names = [host.name for host in lab.layout.managers]

    def other() -> str:
        leader = lab.leader()
        return rng.choice([name for name in names if name != leader])

    leader = lab.leader()
    yield f"kill -9 of the leader {leader}", lambda: faults.killed(lab, leader)
    paused = lab.leader()
    yield f"the leader {paused} stopped (SIGSTOP)", lambda: lab.paused(paused, manager=True)
    cut = lab.leader()
    yield f"the leader {cut} cut off", lambda: faults.unplugged(lab, cut)
    deaf = lab.leader()
    yield f"the leader {deaf} hears nobody", lambda: faults.broken(lab, deaf, "incoming")
    mute = lab.leader()
    yield f"nobody hears the leader {mute}", lambda: faults.broken(lab, mute, "outgoing")
    follower = other()
    yield f"the follower {follower} hears nobody", lambda: faults.broken(lab, follower, "incoming")
    lab.lead(SMALL)
    yield f"the disk of the leader {SMALL} is full", lambda: out_of_room(lab)
    expired = lab.leader()
    yield f"the certificate of the leader {expired} has expired", lambda: certificates.expired(expired)
    foreign = other()
    yield f"the certificate of {foreign} is another swarm's", lambda: certificates.foreign(foreign)
    mover = rng.choice(names)
    address = lab.host(mover).address.rpartition(".")[0] + ".77"
    yield f"{mover} moves to {address}", lambda: faults.moved(lab, mover, address)
    yield "kill -9 of all managers at once", lambda: faults.killed(lab, *names)


@contextmanager
def out_of_room(lab: TestLab) -> Iterator[None]:
    """Fills the leader's disk and uses up the space that its log has reserved, until another manager leads."""
    numbers = iter(range(500))

    def led_by_another() -> bool:
        lab.swarmctl("network", "create", "-d", "overlay", "--label", f"l={'x' * 60_000}", f"n{next(numbers)}")
        return lab.leader() != SMALL

    with faults.full_disk(lab.host(SMALL).state_directory):
        eventually(led_by_another, timeout=60, period=0.02)
        yield


def test_the_history_is_linearizable_whatever_happens_to_the_managers(managers: TestLab, tmp_path: Path) -> None:
    lab, rng = managers, random.Random(SEED)
    sockets = {host.name: host.control_socket for host in lab.layout.managers}
    registers = Registers(sockets, KEYS, clients=CLIENTS, seed=SEED)
    certificates = faults.Certificates(lab, tmp_path)
    began = time.monotonic()

    def say(what: str) -> None:
        print(f"{time.monotonic() - began:6.1f} s {registers.done:6d} operations: {what}", flush=True)

    def progress() -> None:
        wanted = registers.done + PROGRESS
        eventually(lambda: registers.done >= wanted, timeout=60, period=0.02)

    with registers.working():
        progress()
        for what, fault in schedule(lab, certificates, rng):
            say(what)
            with fault():
                progress()
            say("over")
            lab.wait_ready()
            progress()
    say("the end")
    for outcome, count in sorted(registers.outcomes.items()):
        print(f"{count:7d} {outcome}")
    for refusal, count in registers.refusals.most_common(12):
        print(f"{count:7d} × {refusal}")
    assert registers.done >= ENOUGH
    assert violations(registers.history) == []
