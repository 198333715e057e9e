"""A swarm of three managers and a worker, with a registry, a repository and the laptop of its users.

The world keeps the story of a run, and ends the run at the first exception of the product.
"""

import asyncio
import gc
import itertools
import logging
import random
import traceback
from contextlib import contextmanager
from unittest import mock

from swarm.basics.clock import SystemClock, duration
from swarm.basics.ids import id_source
from swarm.basics.names import CLUSTER_PORT
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsFiles
from swarm.network.addresses import join_address
from swarm.v1 import types_pb2 as types

from agent.node.record import NodeFile, NodeRecord
from orchestrator.client.target import Target
from orchestrator.core.consensus import Member
from orchestrator.core.dispatcher.leader import hub
from orchestrator.core.identity.authority import RootAuthority, Subject
from orchestrator.core.identity.membership import join_changes
from orchestrator.core.store import Store, merge_changes
from orchestrator.manager.bootstrap import initialize, read_bootstrap, write_bootstrap
from orchestrator.manager.options import InitOptions
from tests.soak.promises import Trial
from tests.support.simulations.swarm.commands import Command, Exit, own_streams
from tests.support.simulations.swarm.hosts import LEFT_OUT, Host
from tests.support.simulations.swarm.machines.consensus import Log
from tests.support.simulations.swarm.machines.containers import Registry
from tests.support.simulations.swarm.machines.network import Network
from tests.support.simulations.swarm.machines.processes import Processes, host_of
from tests.support.simulations.swarm.machines.storage import Storage
from tests.support.simulations.swarm.machines.system import stand_ins
from tests.support.simulations.swarm.repository import Repository
from tests.support.virtual_time import PROCESS
from tests.support.waiting import until

MANAGERS, WORKERS, LAPTOP = ("m1", "m2", "m3"), ("w1",), "laptop"
HEARTBEAT_PERIOD, LIVENESS_TICK = 5.0, 2.0  # seconds; with the defaults, they would take most of the CPU time
PATIENCE = 200.0  # seconds after which a user stops waiting for a command
FIRST_PID = 10_000_000  # above the kernel's maximum, so that no pid names a real process


class Violation(AssertionError):
    """The product has broken a rule."""

    def __init__(self, rule, text):
        super().__init__(f"{rule}: {text}")
        self.rule = rule


class World:
    """`also_runs` names loops of `LEFT_OUT`.

    The listeners get each container that starts (`on_start`) or exits by itself (`on_exit`), and each commit that is built."""

    def __init__(self, seed, directory, *, also_runs=()):
        self.seed, self.directory, self.loop = seed, directory, Processes()
        self.rng, self.entropy = random.Random(f"timing {seed}"), random.Random(f"entropy {seed}")
        self.network = Network(self.loop, self.rng, lambda path: self.fail("exceptions", f"no server has {path}"))
        self.log, self.registry, self.repository = Log(self.network, self.rng), Registry(), Repository()
        self.storage = Storage(directory / "backups", self.rng)
        self.left_out = LEFT_OUT - {*also_runs}
        self.network.addresses = {name: f"192.0.2.{n}" for n, name in enumerate((*MANAGERS, *WORKERS, LAPTOP), 1)}
        self.hosts = {
            name: Host(self, name, self.network.addresses[name], is_manager=name in MANAGERS)
            for name in (*MANAGERS, *WORKERS)
        }
        self.pids, self.senders = itertools.count(FIRST_PID), set()
        self.commands = []  # of users, and of the leader for pushes
        self.on_start = self.on_exit = self.on_build = lambda _: None
        self.trials = []  # of the manual's promises; one that fails ends the run
        self.story, self._began = [], self.loop.time()
        self._violation = self.loop.create_future()

    # --------------------------------------------------------------------------------------------------------- a run

    def run(self, play):
        """Returns the result of the coroutine function `play`. Raises Violation."""
        self.loop.set_exception_handler(lambda _, found: self.on_exception(found["message"], found.get("exception")))
        with stand_ins(self), own_streams(), self._watching_logs(), mock.patch.object(hub, "TICK", LIVENESS_TICK):
            try:
                return self.loop.run_until_complete(self._until_violation(play))
            finally:
                self.loop.run_until_complete(self.loop.reap_all())
                self.loop.run_until_complete(self.loop.shutdown_asyncgens())
                self.loop.close()

    async def _until_violation(self, play):
        async def start_and_play():
            await self._start()
            return await play()

        playing = self.loop.start_anew(f"{LAPTOP}/simulation", start_and_play())
        await asyncio.wait([playing, self._violation], return_when=asyncio.FIRST_COMPLETED)
        gc.collect(0)  # asyncio reports a failed task that nobody has awaited when that is freed
        if self._violation.done():
            raise self._violation.result()
        return playing.result()

    def tell(self, text):
        minutes, seconds = divmod(round(self.loop.time() - self._began, 1), 60)
        self.story.append(f"{minutes:3.0f}:{seconds:04.1f}  {text}".replace(f"{self.directory}/", ""))

    def tried(self, *promises):
        self.trials += map(Trial, promises)

    def fail(self, rule, text):
        if not self._violation.done():
            self.tell(f"VIOLATION of {rule}: {text}")
            self._violation.set_result(Violation(rule, text))

    def on_exception(self, message, error):
        if not self.loop.is_killed(PROCESS.get()):
            trace = "".join(traceback.format_exception(error)) if error else ""
            self.fail("exceptions", f"{PROCESS.get()}: {message}\n{trace}")

    async def watched(self, name, coroutine):
        """For work that must not fail, and that nobody awaits."""
        try:
            await coroutine
        except Exception as error:  # noqa: BLE001 – it ends the run
            self.on_exception(f"{name} failed", error)

    def in_background(self, coroutine):
        return asyncio.create_task(self.watched(coroutine.__qualname__, coroutine))

    @contextmanager
    def _watching_logs(self):
        """The product logs a traceback only for an error that it did not expect."""
        handler, root = logging.Handler(logging.WARNING), logging.getLogger()
        handler.emit = lambda record: record.exc_info and self.on_exception(record.getMessage(), record.exc_info[1])
        before, root.handlers = root.handlers, [handler]
        try:
            yield
        finally:
            root.handlers = before

    # ----------------------------------------------------------------------------------------------------- the swarm

    async def _start(self):
        self._create_swarm()
        self.in_background(self.log.hold_elections())
        for host in self.hosts.values():
            host.boot()
        await until(lambda: len(self.snapshot.nodes.ids_in_state(types.NODE_STATE_READY)) == len(self.hosts), period=1)

    def _create_swarm(self):
        """As `swarm init`, but the first transaction has all nodes."""
        first, spec = self.hosts[MANAGERS[0]], self.directory / "cluster-spec"
        spec.write_bytes(types.ClusterSpec(heartbeat_period=duration(HEARTBEAT_PERIOD)).SerializeToString())
        options = InitOptions(first.paths, first.address, first.name, CLUSTER_PORT, spec, "active")
        made = initialize(options, clock=SystemClock(), ids=id_source())
        changes, empty = read_bootstrap(first.paths.bootstrap), Store().snapshot()
        self._authority = RootAuthority.from_cluster(empty.with_changes(changes).cluster)
        managers = tuple(join_address(self.hosts[name].address, CLUSTER_PORT) for name in MANAGERS)
        for host in self.hosts.values():
            node_id = made["node_id"] if host is first else id_source()()
            role = types.NODE_ROLE_MANAGER if host.is_manager else types.NODE_ROLE_WORKER
            if host is not first:
                joined = join_changes(
                    empty.with_changes(changes),
                    node_id=node_id,
                    role=role,
                    hostname=host.name,
                    address=host.address,
                    availability=types.AVAILABILITY_ACTIVE,
                )
                changes = merge_changes([*changes, *joined])
                self._certify(host.paths.certificates, Subject.node(node_id, role))
            if host.is_manager:
                self.log.members.append(Member(node_id, join_address(host.address, CLUSTER_PORT)))
            NodeFile(host.options.state).write(NodeRecord(node_id, made["cluster_id"], host.address, managers=managers))
        for name in MANAGERS:
            self.hosts[name].paths.manager.mkdir(exist_ok=True)
            write_bootstrap(self.hosts[name].paths.bootstrap, changes)

    def _certify(self, files, subject):
        keys = new_key_and_request(subject.name)
        chain = self._authority.issue(keys.csr_pem, subject, now=self.loop.wall())
        files.write(keys.key_pem, chain, self._authority.certificate_pem)

    @property
    def snapshot(self):
        """The newest committed state."""
        return self.log.snapshot

    def containers(self):
        return [each for host in self.hosts.values() for each in host.runtime.held.values()]

    def current_host(self):
        return self.hosts[host_of(PROCESS.get())]

    def reach(self, origin, address):
        """The running container that a host reaches at this address, or None."""
        for host in self.hosts.values():
            if host.is_on and self.network.connects(origin.name, host.name):
                for task_id, addresses in host.data_plane.addresses.items():
                    if address in addresses and (found := host.runtime.held.get(task_id)) and found.is_running:
                        return found
        return None

    # --------------------------------------------------------------------------------------------------------- users

    async def swarmctl(self, user, *arguments, stdin="", patience=PATIENCE):
        """Runs a command on the laptop, as an administrator with this name."""
        certificates = TlsFiles(self.directory / "users" / user)
        if not certificates.are_stored():
            self._certify(certificates, Subject(user, Role.ADMIN))
        target = Target(",".join(self.hosts[name].address for name in MANAGERS), str(certificates.directory))
        command = Command(list(map(str, arguments)), target, stdin)
        try:
            async with asyncio.timeout(patience):
                return await command.exit_on(self, LAPTOP)
        except TimeoutError:
            return Exit(None, command.output)
