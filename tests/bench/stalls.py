"""`./dev bench --stalls`: how long the largest requests and reports hold the leader's event loop.

The leader is a real process with its log on disk. A member of a team makes the calls, because members pass the most checks.
This process is also the only worker. Each case lasts until the leader is idle, so it includes the controllers' reaction."""

import pickle
import queue
import re
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from copy import deepcopy
from itertools import count
from pathlib import Path

import grpc
from swarm.basics.clock import timestamp
from swarm.basics.names import MANAGER_TLS_NAME, STACK_LABEL
from swarm.basics.packing import packed
from swarm.identity.peers import TlsFiles
from swarm.rpc.channels import MAX_MESSAGE_BYTES, open_blocking_channel
from swarm.rules.reports import MAX_DESCRIPTION_BYTES, MAX_STATUS_BYTES
from swarm.specs import services
from swarm.specs.containers.pre_start import MAX_STEPS
from swarm.specs.networking.ports import MAX_PORT_ENTRIES
from swarm.specs.syntax.setting import MAX_ITEMS
from swarm.v1 import control_pb2 as control
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.dispatcher_pb2_grpc import DispatcherStub

from orchestrator.core.dispatcher.session_service import STATUS_BATCH_LIMIT
from orchestrator.stacks import messages
from orchestrator.stacks.states import has_served
from tests.bench import timed_manager
from tests.bench.reporting import report, say
from tests.bench.scale.swarm import LIMIT, Manager, Swarm, cpu_of, until
from tests.support.releases import Program

AIM = 100  # ms
HEARTBEAT = 0.2  # seconds
REST = 1.0  # seconds in which the leader must be idle
IDLE = 0.15  # of a core, with the measurement's own timer
COLUMNS = dict(zip(timed_manager.FIGURES, ("CPU of a callback", "CPU of a turn", "delay of a timer"), strict=True))
LONG_LOOP = "{{range 19000}}{{end}}"
ENDLESS_TEMPLATE = "# a comment\n" * 80_000 + "{{range 1000000000}}{{if 1}}{{end}}{{end}}"
_STALL = re.compile(rf"^{timed_manager.PREFIX} (\w+) (\S+)$", re.MULTILINE)


def service(name: str, mounts: int = 0, replicas: int = 1) -> types.ServiceSpec:
    spec = types.ServiceSpec(name=name, mode={"replicated": {"replicas": replicas}})
    spec.task.container.image = "busybox"
    spec.task.networks.add(network="none")
    spec.task.container.mounts.extend(_mounts(mounts))
    return spec


def _mounts(number: int) -> list[types.Mount]:
    """Small entries cost the most for each byte."""
    return [types.Mount(type=types.MOUNT_TYPE_TMPFS, target=f"/{each}") for each in range(number)]


def largest_service() -> types.ServiceSpec:
    spec = service("shop-large", MAX_ITEMS)
    spec.task.ClearField("networks")
    spec.ports.extend(
        types.PortConfig(target_port=80, published_port=20_000 + each) for each in range(MAX_PORT_ENTRIES)
    )
    for container in (spec.task.container, *(spec.task.pre_start.add() for _ in range(MAX_STEPS))):
        container.env.extend(f"V{each}=1" for each in range(MAX_ITEMS))
        container.args.extend(["an argument"] * MAX_ITEMS)
    for step in spec.task.pre_start:
        step.mounts.extend(_mounts(MAX_ITEMS))
    while spec.ByteSize() > services.MAX_SPEC_BYTES - 200:
        del max(spec.task.pre_start, key=lambda each: len(each.args)).args[-10:]
    return spec


def stack(name: str, mounts: int, size: int = messages.MAX_SPEC_BYTES) -> control.DeployStackRequest:
    """As many services as fit into `size` bytes."""
    request = control.DeployStackRequest(name=name)
    for number in count():
        spec = service(f"{name}_{number}", mounts)
        spec.labels[STACK_LABEL] = name
        if (size := size - spec.ByteSize()) < 0:
            break
        request.contents.services.append(spec)
        request.resolve_image[spec.name] = "never"
    return request


def templated_config(name: str, template: str) -> control.CreateObjectRequest:
    spec = types.FileSpec(name=name, data=template.encode(), template_driver="golang")
    return control.CreateObjectRequest(kind="config", spec=packed(spec))


def looping_stack(name: str) -> control.DeployStackRequest:
    """A small request in which each service uses most of its steps."""
    request = stack(name, 0, 2000)
    for spec in request.contents.services:
        spec.task.container.env.append(f"A={LONG_LOOP}")
    return request


class Worker:
    """A session that sends what it is given, and notes the tasks that it gets."""

    def __init__(self, swarm: Swarm) -> None:
        plan = pickle.loads((swarm.directory / "hosts-0").read_bytes())
        [(_, tls, description)] = plan.hosts
        self.description, self.tasks = types.NodeDescription.FromString(description), dict[str, None]()
        self.acknowledged, self.outbox = 0, queue.Queue[dispatcher.AgentMessage]()
        self.outbox.put(dispatcher.AgentMessage(hello={"boot_id": "1", "description": self.description}))
        self._call = DispatcherStub(open_blocking_channel(plan.managers[0], tls, MANAGER_TLS_NAME)).Session(
            self._send()
        )
        threading.Thread(target=self._receive, daemon=True).start()

    def _send(self) -> Iterator[dispatcher.AgentMessage]:
        while True:
            try:
                yield self.outbox.get(timeout=HEARTBEAT)
            except queue.Empty:
                yield dispatcher.AgentMessage(heartbeat={})

    def _receive(self) -> None:
        with suppress(grpc.RpcError):  # at the end
            for message in self._call:
                assert not message.HasField("end"), message
                self.tasks |= {each.task.id: None for each in message.assignments.changes if each.HasField("task")}
                self.acknowledged = max(self.acknowledged, message.status_ack.sequence)

    @contextmanager
    def getting(self, tasks: int) -> Iterator[None]:
        """After the block, waits for so many new tasks."""
        total = len(self.tasks) + tasks
        yield
        until("the tasks", lambda: len(self.tasks) >= total)

    def describe(self) -> None:
        large = deepcopy(self.description)
        while large.ByteSize() < MAX_DESCRIPTION_BYTES - 20:
            large.used_volumes.add(name=f"v{len(large.used_volumes)}")
        self.outbox.put(dispatcher.AgentMessage(description=large))

    def report(self, state: types.TaskState.ValueType, tasks: int) -> None:
        """One message of the largest size, for the newest tasks."""
        size, sequence = min(MAX_STATUS_BYTES, MAX_MESSAGE_BYTES // tasks) - 70, self.acknowledged + 1
        status = types.TaskStatus(state=state, message="x" * size, running_since=timestamp(time.time()))
        updates = [{"task_id": each, "status": status} for each in list(self.tasks)[-tasks:]]
        assert len(updates) == tasks
        self.outbox.put(dispatcher.AgentMessage(statuses={"sequence": sequence, "updates": updates}))
        until("the acknowledgement", lambda: self.acknowledged == sequence)


def _member(swarm: Swarm, leader: Manager) -> ControlStub:
    def swarmctl(line: str) -> str:
        ran = swarm.swarmctl(leader, *line.split())
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    swarmctl("team create --port 20000-29999 --quota-replicas 0 shop")
    swarmctl("team create blog")
    token = swarmctl(f"user token --quiet --team shop --address {leader.enrolment_address} ann")
    swarmctl(f"user login {token}")
    [login] = (swarm.directory / "home").rglob("*.login")
    return ControlStub(open_blocking_channel(leader.address, TlsFiles(login).read(), MANAGER_TLS_NAME))


@contextmanager
def _cases() -> Iterator[tuple[Manager, dict[str, Callable[[], object]]]]:
    with tempfile.TemporaryDirectory(prefix="swarm-stalls-") as directory:
        program = Program()
        program.environment["XDG_CONFIG_HOME"] = f"{directory}/home"
        with closing(Swarm(Path(directory), 1, 1, program)) as swarm:
            [leader] = swarm.managers
            leader.module = timed_manager.__name__
            swarm.start()
            member, worker = _member(swarm, swarm.leader()), Worker(swarm)

            def create(spec: types.ServiceSpec) -> None:
                with worker.getting(spec.mode.replicated.replicas):
                    member.CreateService(control.CreateServiceRequest(spec=spec, no_resolve_image=True), timeout=LIMIT)

            def deploy(request: control.DeployStackRequest) -> None:
                with worker.getting(len(request.contents.services)):
                    number = member.DeployStack(request, timeout=LIMIT).release.number
                worker.report(types.TASK_STATE_RUNNING, len(request.contents.services))
                *_, last = member.WatchRelease(control.WatchReleaseRequest(stack=request.name, number=number), LIMIT)
                assert has_served(last), last.error

            def refused(request: control.DeployStackRequest) -> None:
                code = member.DeployStack.future(request, timeout=LIMIT).code()
                assert code in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.RESOURCE_EXHAUSTED), code

            def configure(template: str, expected: grpc.StatusCode) -> None:
                code = member.CreateObject.future(templated_config("shop-config", template), timeout=LIMIT).code()
                assert code == expected, code

            yield leader, {
                "refused template of 960 kB": lambda: configure(ENDLESS_TEMPLATE, grpc.StatusCode.INVALID_ARGUMENT),
                "config of 50,000 placeholders": lambda: configure("{{.Task.Slot}}\n" * 50_000, grpc.StatusCode.OK),
                "small stack with long loops": lambda: deploy(looping_stack("shop-loops")),
                "refused stack of 190,000 mounts": lambda: refused(stack("blog", MAX_ITEMS, 1_900_000)),
                "service of 512 KiB": lambda: create(largest_service()),
                "stack of large services": lambda: deploy(stack("shop-a", MAX_ITEMS)),
                "stack of small services": lambda: deploy(stack("shop-b", 0)),
                "service of 20,000 replicas": lambda: create(service("shop-wide", replicas=20_000)),
                "description of 64 KiB": worker.describe,
                "512 statuses of 8 KiB": lambda: worker.report(types.TASK_STATE_STARTING, 512),
                "10,000 statuses": lambda: worker.report(types.TASK_STATE_RUNNING, STATUS_BATCH_LIMIT),
            }  # fmt: skip


def _is_idle(leader: Manager) -> bool:
    before = cpu_of(leader.process)
    time.sleep(REST)
    return cpu_of(leader.process) - before < IDLE * REST


def main(runs: int) -> None:
    longest: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _ in range(runs):
        with _cases() as (leader, cases):
            for title, case in cases.items():
                start = len(leader.log())
                case()
                until("an idle leader", lambda: _is_idle(leader))
                stalls = _STALL.findall(leader.log()[start:])
                for figure, column in COLUMNS.items():
                    seconds = max((float(value) for name, value in stalls if name == figure), default=0)
                    longest[title, column].append(1000 * seconds)
                say(f"{title:34}" + "".join(f"{longest[title, column][-1]:8.0f}" for column in COLUMNS.values()))
    report(list(COLUMNS.values()), longest, title="longest, ms")
    print(f"aim: at most {AIM} ms")
