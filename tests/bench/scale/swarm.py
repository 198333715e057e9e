"""Real manager processes with their logs on disk, and simulated hosts. Everything listens on loopback addresses."""

import contextlib
import json
import os
import pickle
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import grpc
from swarm.basics.ids import id_source
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles, TlsMaterial
from swarm.rpc.channels import open_blocking_local
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.dispatcher_pb2 import AssignedObject

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.endpoints import tunnel_peer_of
from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.identity.membership import new_node
from orchestrator.core.store import Create
from orchestrator.manager.bootstrap import read_bootstrap, write_bootstrap
from tests.bench.scale.hosts import Plan
from tests.support.releases import Program

ROOT = Path(__file__).parents[3]
PREFIX = f"127.{1 + os.getpid() % 250}"  # so that several swarms can run side by side
PORT = 27378
HOSTS_OF_A_PROCESS = 1500
LIMIT = 400.0  # seconds for anything to happen


def until(what, condition, pause=0.1):
    """Returns the first true result of `condition`."""
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        with contextlib.suppress(grpc.RpcError):
            if found := condition():
                return found
        time.sleep(pause)
    raise TimeoutError(f"{what}: not within {LIMIT:g} s")


def address_of(host):
    return f"{PREFIX}.{1 + host // 250}.{1 + host % 250}"


def cpu_of(process):
    """Seconds of CPU time of all its threads."""
    return time.clock_gettime(~process.pid << 3 | 2)  # what clock_getcpuclockid(3) returns


class Manager:
    module = "orchestrator.manager"

    def __init__(self, directory, number, program):
        self.directory = directory / f"m{number}"
        self.where = {"cwd": program.root, "env": program.environment}  # selects the version of a subprocess
        self._interpreter = program.interpreter
        self.directory.mkdir()
        host = f"{PREFIX}.0.{number}"
        self.address, self.enrolment_address = f"{host}:{PORT}", f"{host}:{PORT + 1}"
        self.socket = self.directory / "run" / "control.sock"
        self.options = ["--state-dir", self.directory / "state", "--run-dir", self.directory / "run"]
        self.options += ["--advertise", host, "--listen", host, "--cluster-port", str(PORT)]
        self.process = None

    def command(self, verb, *more):
        return [self._interpreter, "-m", self.module, verb, *self.options, *more]

    def start(self, addresses):
        reading, writing = os.pipe()
        others = ",".join(address for address in addresses if address != self.address)
        options = ["--enrolment-port", str(PORT + 1), "--metrics", "", "--ready-fd", str(writing)]
        with (self.directory / "log").open("a") as log:
            command = self.command("run", *options, *(["--join", others] if others else []))
            self.process = subprocess.Popen(command, pass_fds=[writing], stderr=log, **self.where)
        os.close(writing)
        with os.fdopen(reading) as ready:
            assert ready.readline().strip() == "ready", self.log()[-2000:]
        self.api = ControlStub(open_blocking_local(self.socket))

    def stop(self):
        self.process.terminate()
        self.process.wait(LIMIT)

    def log(self):
        return (self.directory / "log").read_text()

    def info(self):
        return self.api.GetInfo(control.GetInfoRequest(), timeout=LIMIT)

    def mebibytes(self):
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * resource.getpagesize() >> 20


class Swarm:
    """Use `large_swarm`. The first host has a process of its own, so that it can lose power alone."""

    def __init__(self, directory, hosts, managers, program):
        self.directory, self.hosts = directory, hosts
        self.managers = [Manager(directory, number, program) for number in range(1, managers + 1)]
        self.addresses = [manager.address for manager in self.managers]
        self.processes = []
        self._unplugged = Counter()

    def start(self):
        cluster_id, hosts, peers = self._initialize()
        for manager in self.managers:
            manager.start(self.addresses)
        rest = [hosts[first : first + HOSTS_OF_A_PROCESS] for first in range(1, len(hosts), HOSTS_OF_A_PROCESS)]
        for number, part in enumerate([hosts[:1], *rest] if hosts else []):
            path = self.directory / f"hosts-{number}"
            path.write_bytes(pickle.dumps(Plan(cluster_id, self.addresses, self.hosts, part, peers)))
            command = [sys.executable, "-m", "tests.bench.scale.hosts", path]
            with path.with_suffix(".log").open("w") as log:
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
                self.processes.append(subprocess.Popen(command, text=True, cwd=ROOT, **pipes))
        self.totals()

    def _initialize(self):
        """Writes all nodes into the swarm's first transaction. `joins` measures real enrolment."""
        first = self.managers[0]
        init = first.command("init", "--hostname", "m1", "--availability", "drain")
        subprocess.run(init, check=True, stdout=subprocess.DEVNULL, timeout=LIMIT, **first.where)
        path = first.directory / "state" / "manager" / "bootstrap"
        changes = read_bootstrap(path)
        cluster = next(change.object for change in changes if isinstance(change.object, types.Cluster))
        authority, ids, keys = RootAuthority.from_cluster(cluster), id_source(), new_key_and_request("simulated")

        def add(role, address, availability):
            number = cluster.next_node_number
            cluster.next_node_number += 1
            node = new_node(
                node_id=ids(),
                number=number,
                role=role,
                hostname=f"n{number}",
                address=address,
                availability=availability,
            )
            changes.append(Create(node))
            chain = authority.issue_node_certificate(keys.csr_pem, node.id, role, now=time.time())
            return node, TlsMaterial(keys.key_pem, chain, authority.certificate_pem)

        for manager in self.managers[1:]:
            _, tls = add(types.NODE_ROLE_MANAGER, manager.address, types.AVAILABILITY_DRAIN)
            TlsFiles(manager.directory / "state" / "certificates").write(tls.key, tls.certificate, tls.ca)
        hosts = []
        for number in range(self.hosts):
            node, tls = add(types.NODE_ROLE_WORKER, address_of(number), types.AVAILABILITY_ACTIVE)
            resources = types.Resources(nano_cpus=64 * 10**9, memory_bytes=256 << 30)
            node.description.MergeFrom(
                types.NodeDescription(
                    agent_port=PORT + 2,
                    os="linux",
                    architecture="amd64",
                    resources=resources,
                    feature_level=SUPPORTED,
                    mesh=types.MeshStatus(),
                )
            )
            hosts.append((node.id, tls, node.description.SerializeToString()))
        write_bootstrap(path, changes)
        nodes = [change.object for change in changes if isinstance(change.object, types.Node)]
        peers = {
            node.id: wire.change_fragment(AssignedObject(peer=peer)) for node in nodes if (peer := tunnel_peer_of(node))
        }
        return cluster.id, hosts, peers

    def close(self):
        for process in filter(None, [*self.processes, *(manager.process for manager in self.managers)]):
            with process:
                process.kill()

    # ----------------------------------------------------------------------------------------------------- the hosts

    def _ask(self, processes, command):
        for process in processes:
            print(command, file=process.stdin, flush=True)
        return sum((Counter(json.loads(process.stdout.readline())) for process in processes), Counter())

    def totals(self):
        """What all hosts have counted: assigned, bytes, messages, sessions, connected."""
        return self._ask(self.processes[bool(self._unplugged) :], "totals") + self._unplugged

    def connect(self):
        """All hosts at the same moment. Returns when the store has all of them as ready."""
        self._ask(self.processes, "connect")
        self.until_connected()
        until("ready nodes", lambda: len(self.nodes("unknown")) <= len(self.managers))

    def until_connected(self):
        until("sessions", lambda: self.totals()["connected"] == self.hosts)

    def fail_a_task(self, host):
        self._ask(self.processes[1:2], f"fail {host}")

    def fail_all_tasks(self):
        self._ask(self.processes, "crash")

    def unplug_a_host(self):
        """Returns how many tasks ran there."""
        self._unplugged = self._ask(self.processes[:1], "unplug")
        return self._unplugged["lost"]

    # -------------------------------------------------------------------------------------------------- the managers

    def leader(self):
        return until(
            "a leader", lambda: next((each for each in self.managers if each.info().raft.role == "leader"), None)
        )

    def swarmctl(self, manager, *words):
        command = [Path(sys.executable).with_name("swarmctl"), "--host", manager.socket, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False, **manager.where)

    def timed(self, manager, *words, terminal=False):
        """Runs swarmctl. Returns the seconds until its first line and until its end, and its CPU time."""
        command = [Path(sys.executable).with_name("swarmctl"), "--host", manager.socket, *words]
        where = manager.where | {"env": {**(manager.where["env"] or os.environ), "TERM": "xterm"}}
        reading, writing = os.openpty() if terminal else os.pipe()
        began, before = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        with tempfile.TemporaryFile() as errors, os.fdopen(reading, "rb") as output:
            with subprocess.Popen(command, stdout=writing, stderr=errors, **where) as process:
                os.close(writing)
                watchdog = threading.Timer(LIMIT, process.kill)
                watchdog.daemon = True
                watchdog.start()
                with contextlib.suppress(OSError):  # a terminal ends with an error
                    output.readline()
                first = time.monotonic() - began
                with contextlib.suppress(OSError):
                    output.read()
                watchdog.cancel()
            errors.seek(0)
            assert process.returncode == 0, errors.read()[-2000:]
        return first, time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before

    def nodes(self, state):
        request = control.ListRequest(filters=[control.Filter(key="state", value=state)])
        return self.leader().api.ListNodes(request, timeout=LIMIT).nodes

    def verdicts(self):
        """How often a leader has declared a node down."""
        return sum(manager.log().count("it is down") for manager in self.managers)

    def create(self, name, replicas, network="none"):
        spec = types.ServiceSpec(name=name)
        spec.task.container.image = "busybox:1.36"
        spec.mode.replicated.replicas = replicas
        spec.task.networks.add(network=network)
        self.leader().api.CreateService(control.CreateServiceRequest(spec=spec, no_resolve_image=True), timeout=LIMIT)

    def remove(self, name):
        leader = self.leader()
        before = leader.info().services
        leader.api.RemoveService(control.RemoveRequest(reference=name), timeout=LIMIT)
        until("the removal", lambda: leader.info().services < before)

    def all_run(self, manager):
        services = manager.api.ListServices(control.ListRequest(), timeout=LIMIT).services
        return all(each.running == each.desired for each in services)


@contextlib.contextmanager
def large_swarm(hosts, managers=3, program=None):
    """A swarm whose hosts have not connected yet. `program` is the version of its managers and of `swarmctl`."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with (
        tempfile.TemporaryDirectory(prefix="swarm-scale-") as directory,
        contextlib.closing(Swarm(Path(directory), hosts, managers, program or Program())) as swarm,
    ):
        swarm.start()
        yield swarm
