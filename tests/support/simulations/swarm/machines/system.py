"""Puts stand-ins in the place of what the product would ask of this machine: time, entropy, sockets and other programs.

Disks are real directories, but nothing is synced. Starting a process or opening a connection is an error, so the
simulation cannot miss a dependency, and never leaves the machine.
"""

import asyncio
import gc
import hashlib
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from unittest import mock

import grpc
from swarm.basics.errors import ResourceExhausted
from swarm.basics.ids import id_source
from swarm.host import restic, threads
from swarm.network.addresses import split_address
from swarm.rpc import probe, silence
from swarm.rpc.servers import RpcServer

from agent.containers import host_files, listeners, traffic
from agent.host import disk
from agent.logs import last_line
from agent.node import description
from agent.tasks import route_checks
from agent.volumes import additions, guard, leases, upgrades
from agent.volumes.replication import capture
from agent.volumes.store import VolumeStore
from orchestrator.cli.commands.stack import submitting
from orchestrator.cli.progress import wait
from orchestrator.client import caller, failover
from orchestrator.client.session import Session
from orchestrator.core.store import collector
from tests.support import syncs
from tests.support.simulations.swarm.machines import copying, network, storage
from tests.support.simulations.swarm.machines.copying import files_in
from tests.support.simulations.swarm.machines.processes import BlockingProgram, block
from tests.support.virtual_time import PROCESS

PRODUCT = ("agent.", "orchestrator.", "swarm.")
COPY_TIME = 1.0  # seconds for the files of a volume


@contextmanager
def stand_ins(world):
    with ExitStack() as stack:
        system = _time(world.loop), _entropy(world.entropy), _sockets(world.network), _machine(world.loop)
        for patches in (*system, _lease_guard(world)):
            for owner, name, stand_in in patches:
                stack.enter_context(mock.patch.object(owner, name, stand_in))
        gc.collect(1)
        gc.disable()  # it would finalize generators at moments that depend on earlier runs
        stack.callback(gc.enable)
        stack.enter_context(_replaced(dict((*_containers(world), *_files(world), *_connections(world.network)))))
        yield


@contextmanager
def _replaced(functions):
    """Replaces functions in each module of the product that has imported them, or imports them meanwhile."""

    def swap(pairs):
        by_id = {id(old): new for old, new in pairs}
        for module in [vars(each) for name, each in sys.modules.items() if name.startswith(PRODUCT)]:
            module.update({name: by_id[id(value)] for name, value in module.items() if id(value) in by_id})

    swap(functions.items())
    try:
        yield
    finally:
        swap((new, old) for old, new in functions.items())


def _time(loop):
    real_time, real_monotonic, real_sleep = time.time, time.monotonic, time.sleep

    # A module that is imported during the run may keep these functions.
    def wall():
        return real_time() if loop.is_closed() else loop.host_wall()

    def monotonic():
        return real_monotonic() if loop.is_closed() else loop.time()

    def sleep(seconds):
        is_simulated = isinstance(threading.current_thread(), BlockingProgram)
        return block(asyncio.sleep, seconds) if is_simulated else real_sleep(seconds)

    def alarm(seconds):
        return threading.current_thread().alarm(None if seconds is None else loop.time() + seconds, wait._TimeIsUp())

    yield wait, "_alarm", alarm
    yield from ((time, "time", wall), (time, "monotonic", monotonic), (time, "sleep", sleep))
    effects = failover.Effects(monotonic, sleep, random.Random(0), id_source())
    yield Session.__init__, "__kwdefaults__", Session.__init__.__kwdefaults__ | {"effects": effects}
    yield failover.Outage.__init__, "__defaults__", (monotonic,)


def _entropy(rng):
    seed = random.Random.seed
    yield os, "urandom", rng.randbytes
    yield random, "_urandom", rng.randbytes
    yield random.Random, "seed", lambda self, given=None: seed(self, rng.random() if given is None else given)


def _sockets(net):
    def refuse(*arguments, **options):
        raise AssertionError(f"the simulation has no stand-in for {arguments[1:]}")

    yield subprocess.Popen, "_execute_child", refuse
    yield from ((socket.socket, name, refuse) for name in ("bind", "connect", "connect_ex"))
    yield socket, "getaddrinfo", partial(refuse, socket)
    yield grpc, "ssl_channel_credentials", lambda ca, key=None, certificate=None: certificate
    yield grpc, "secure_channel", partial(network.BlockingChannel, net)
    yield grpc.aio, "secure_channel", partial(network.Channel, net)
    yield grpc.aio, "insecure_channel", partial(network.Channel, net)
    yield grpc.aio, "server", partial(network.Server, net)
    yield RpcServer, "listen_tls", lambda self, address, source: self.server.listen(split_address(address)[1])
    yield RpcServer, "listen_unix", lambda self, path: self.server.listen(str(path))


def _connections(net):
    async def check_listener(endpoint):
        try:
            net.find(PROCESS.get(), endpoint.address)
        except TimeoutError as error:
            await asyncio.sleep(caller.CONNECT_TIMEOUT)
            raise failover.Blocked(f"{endpoint.address}: {error}") from error
        except OSError as error:
            raise failover.NoListener(f"{endpoint.address}: {error}") from error

    yield probe.Probe, partial(network.Probe, net)
    yield silence.examine, lambda address, clock: asyncio.sleep(0, silence.SilenceCause())
    yield caller._probe, partial(block, check_listener)


def _machine(loop):
    touch = VolumeStore._record_time_of_use
    yield from ((os, name, syncs.watched(lambda descriptor: None)) for name in ("fsync", "fdatasync"))
    yield os, "chown", lambda *arguments, **options: None
    yield os, "sched_getaffinity", lambda pid: {0, 1, 2, 3}
    yield os, "statvfs", lambda path: os.statvfs_result((4096, 4096, *[10**7] * 6, 0, 255))
    yield description, "_memory_bytes", lambda: 8 << 30
    yield description, "architecture_of", lambda machine: "amd64"
    yield collector, "exempt_store_from_gc", lambda: None
    yield submitting, "git_commit", lambda directory: ""
    # The kernel would stamp files with the real time.
    yield VolumeStore, "_record_time_of_use", lambda self, name, at=None: touch(self, name, at or loop.wall())
    yield VolumeStore, "_estimate_last_use", VolumeStore._used_at


def _lease_guard(world):
    """The guard's own loop runs, with the containers of its host in the place of cgroups."""

    async def start(*arguments, **options):
        if not world.loop.is_killed(PROCESS.get()):  # the clean-up of a killed process still runs
            world.current_host().start_guard()
        return SimpleNamespace(close=lambda: None)

    def is_running(run):
        return (task := world.current_host().guard) and not task.done()

    def is_empty(host, parent, container_id):
        return not (container_id in host.runtime.held and host.runtime.held[container_id].is_running)

    def kill(host, parent, container_id):
        world.tell(f"  the lease guard of {host.name} kills {host.runtime.held[container_id].service}")
        host.runtime.held[container_id].exit(128 + signal.SIGKILL)

    async def thaw(*arguments, **options):
        """A frozen container has exited too."""

    yield leases, "processes", SimpleNamespace(start=start)
    yield guard, "is_running", is_running
    yield guard, "time", SimpleNamespace(CLOCK_BOOTTIME=None, clock_gettime=lambda clock: world.loop.time())
    yield (
        guard,
        "cgroups",
        SimpleNamespace(hierarchies=world.current_host, is_empty=is_empty, kill=kill, freeze=thaw),
    )


def _containers(world):
    def by_pid(pid):
        return next((each for each in world.containers() if each.pid == pid), None)

    def read_listeners(pid):
        return (container := by_pid(pid)) and container.listeners()

    async def ask(address, port, check, timeout, *, beside=0):
        container = by_pid(beside) if beside else world.reach(world.current_host(), address)
        return container.status_of_page() if container and port in container.ports else 0

    async def read_last_line(path, hide=bytes):
        container = world.current_host().runtime.held.get(path.parent.name)
        return container.last_line if container else ""

    async def count_traffic(namespace):
        """The application notes it."""

    async def has_sent_data(namespace):
        return namespace.name in world.senders

    yield listeners.read_listeners, read_listeners
    yield route_checks.send_route_check, ask
    yield last_line.last_line, read_last_line
    yield traffic.count_traffic, count_traffic
    yield traffic.has_sent_data, has_sent_data


def _files(world):
    async def check_source(subject, source, *arguments, **options):
        assert source.exists(), f"{subject} does not exist"

    async def fingerprint(path):
        return hashlib.sha256(repr(files_in(path)).encode()).hexdigest()

    async def fingerprint_and_inventory(path, target):
        return await fingerprint(path), await additions.list_data_files(path, target)

    async def tree_sizes(paths, **options):
        return [sum(map(len, files_in(path).values())) for path in paths]

    async def capture_together(targets, quiesce, *arguments):
        await asyncio.sleep(COPY_TIME)
        if (host := world.current_host()).failing_captures:
            host.failing_captures -= 1
            raise ResourceExhausted("the disk is full")
        async with quiesce():
            for source, target in targets.items():
                shutil.copytree(source, target)

    async def in_own_thread(call, timeout):
        """A real thread would finish at another virtual time in each run."""
        return await asyncio.to_thread(call)

    yield threads.in_own_thread, in_own_thread
    yield host_files.check_source, check_source
    yield upgrades.fingerprint, fingerprint
    yield upgrades.fingerprint_and_data_files, fingerprint_and_inventory
    yield disk.tree_sizes, tree_sizes
    yield capture.capture_together, capture_together
    yield restic.Restic, partial(storage.Restic, world.storage)
    yield capture.has_reflinks, lambda *paths: False
    yield from copying.programs(world.rng)
