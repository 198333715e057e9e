"""Faults for the managers of a lab, as context managers. The fault lasts for the block and is always removed
afterwards.

`TestLab` has the simpler ones: a cut link, a stopped process, a power failure. Here are one-way packet loss, invalid
certificates, a full disk and a new address.
"""

import asyncio
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.raft import recovery
from orchestrator.core.store.persistence import load
from orchestrator.lab import hosts
from tests.support.lab import TestLab, fill
from tests.support.waiting import eventually


@contextmanager
def broken(lab: TestLab, host: str, fault: str) -> Iterator[None]:
    """`fault` is one of `lab break`."""
    lab.break_hosts(fault, host)
    try:
        yield
    finally:
        lab.heal(host)


@contextmanager
def unplugged(lab: TestLab, host: str) -> Iterator[None]:
    lab.cut(host)
    try:
        yield
    except AssertionError as error:
        error.add_note(f"status while {host} was unplugged:\n{lab.run('status').stdout}")
        raise
    finally:
        lab.heal(host)


@contextmanager
def killed(lab: TestLab, *names: str) -> Iterator[None]:
    """Kills managers with SIGKILL, all at the same moment. Their daemons start them again during the block."""
    pids = {name: manager(lab, name) for name in names}
    hosts.kill(pids.values(), signal.SIGKILL)
    yield
    eventually(lambda: all(hosts.processes(lab.host(name)).manager not in (None, pids[name]) for name in names))


def manager(lab: TestLab, host: str) -> int:
    """Waits for the manager to run and returns its process id."""
    return eventually(lambda: hosts.processes(lab.host(host)).manager or 0)


@contextmanager
def full_disk(state: Path) -> Iterator[None]:
    """Fills the disk. `state` is the directory that `TestLab.small_disk` yields."""
    filler = fill(state)
    try:
        yield
    finally:
        filler.unlink()


class Certificates:
    """Issues certificates with the key of the lab's CA, which it reads from a snapshot."""

    def __init__(self, lab: TestLab, directory: Path) -> None:
        file = directory / "authority"
        lab.swarmctl("swarm", "snapshot", "save", "--no-images", str(file))
        cluster = load(recovery.inspect(file).index, recovery.read_saved_state(file))[0].cluster
        assert cluster is not None
        self._lab = lab
        self._authority = RootAuthority.from_cluster(cluster)
        self._foreign = RootAuthority.create(cluster.id, time.time())

    @contextmanager
    def expired(self, host: str) -> Iterator[None]:
        """Restarts the manager with a certificate that has just expired."""
        with self._replaced(host, self._authority, -1.0):
            yield

    @contextmanager
    def foreign(self, host: str) -> Iterator[None]:
        """Restarts the manager with a certificate from another CA."""
        with self._replaced(host, self._foreign, 3600.0):
            yield

    @contextmanager
    def _replaced(self, host: str, authority: RootAuthority, validity: float) -> Iterator[None]:
        files = TlsFiles(self._lab.host(host).state_directory / "certificates")
        good = files.read()
        keys = new_key_and_request(host)
        issued = authority.issue_node_certificate(
            keys.csr_pem, good.peer.name, types_pb2.NODE_ROLE_MANAGER, now=time.time(), validity=validity
        )
        files.write(keys.key_pem, issued, authority.certificate_pem)
        try:
            with killed(self._lab, host):  # managers use a new certificate only for new connections
                yield
        finally:
            files.write(good.key, good.certificate, good.ca)
            self._lab.kill_manager(host)


@contextmanager
def moved(lab: TestLab, host: str, address: str) -> Iterator[None]:
    """Gives the host and its manager a new address."""
    place = lab.host(host)

    def ip(*arguments: str) -> None:
        subprocess.run(["ip", "-n", place.namespace, *arguments], check=True, timeout=20)

    ip("addr", "add", f"{address}/24", "dev", "eth0")
    pid = hosts.processes(place).daemon
    assert pid is not None
    hosts.kill([pid])
    eventually(lambda: hosts.processes(place).daemon is None)
    asyncio.run(hosts.start_daemon(place, "--advertise-addr", address))
    eventually(lambda: lab.nodes()[host]["manager"]["address"].startswith(f"{address}:"), timeout=60)
    ip("addr", "flush", "dev", "eth0")  # removes both addresses, because the new one is only a secondary of the old one
    ip("addr", "add", f"{address}/24", "dev", "eth0")
    ip("route", "replace", "default", "via", lab.layout.gateway)
    yield
