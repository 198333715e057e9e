"""`./dev bench --scale [--hosts N --tasks M]`: what work costs the managers, in swarms of several sizes."""

import contextlib
import math
import statistics
import sys
import threading
import time

import grpc
from swarm.specs.scheduling.modes import MAX_REPLICAS

from tests.bench.scale import agent_work, joins
from tests.bench.scale.placing import decide_alone
from tests.bench.scale.swarm import LIMIT, cpu_of, large_swarm, until

SIZES = ((100, 1_000), (1_000, 10_000), (3_000, 15_000), (3_000, 100_000))  # hosts and tasks
ON_OVERLAY = 1_000  # tasks
IDLE = 8.0  # seconds
CALM = 3.0  # seconds after a deployment in which the managers begin their snapshots
FAILURES = 40
ASK_ALL_NODES = ("volume ls", "service logs --tail 1 web", "service logs --tail 10 web", "system df")


class Meter:
    """What was used since it was made."""

    def __init__(self, swarm):
        self.swarm, self.leader = swarm, swarm.leader()
        self._totals, self._cpu, self._began = swarm.totals(), cpu_of(self.leader.process), time.monotonic()
        self._index = self.leader.info().raft.applied_index
        self._hosts_cpu = sum(map(cpu_of, swarm.processes))

    def seconds(self):
        return time.monotonic() - self._began

    def cpu(self):
        return cpu_of(self.leader.process) - self._cpu

    def hosts_cpu(self):
        return sum(map(cpu_of, self.swarm.processes)) - self._hosts_cpu

    def count(self, what):
        return self.swarm.totals()[what] - self._totals[what]

    def entries(self):
        return self.leader.info().raft.applied_index - self._index

    def until_quiet(self):
        """Until the hosts have got no message for a second."""
        counts = [-1]

        def is_quiet():
            counts.append(self.count("messages"))
            return counts[-1] == counts[-2]

        until("quiet", is_quiet, pause=1.0)

    def until_running(self, tasks):
        until("assignments", lambda: self.count("assigned") >= tasks)
        until("running tasks", lambda: self.swarm.all_run(self.leader))


def connect(swarm, tasks):
    meter = Meter(swarm)
    swarm.connect()
    yield "all hosts connect at once, s", meter.seconds()
    yield "  leader's CPU to connect, s", meter.cpu()
    yield "  all hosts' CPU to connect, s", meter.hosts_cpu()


def overlay(swarm, tasks):
    meter = Meter(swarm)
    swarm.create("overlay", ON_OVERLAY, "default")
    meter.until_running(ON_OVERLAY)
    meter.until_quiet()
    yield f"{ON_OVERLAY:,} tasks on an overlay, bytes each", meter.count("bytes") / ON_OVERLAY
    swarm.remove("overlay")


@contextlib.contextmanager
def api_waits(swarm):
    """Lists the services ten times a second meanwhile. Yields a list of the seconds that this took."""
    leader, waits, done = swarm.leader(), [0.0], threading.Event()

    def ask():
        while not done.wait(0.1):
            began = time.monotonic()
            with contextlib.suppress(grpc.RpcError):
                swarm.all_run(leader)
            waits.append(time.monotonic() - began)

    asking = threading.Thread(target=ask, daemon=True)
    asking.start()
    try:
        yield waits
    finally:
        done.set()
        asking.join(LIMIT)


def deploy(swarm, tasks):
    meter = Meter(swarm)
    with api_waits(swarm) as waits:
        for first in range(0, tasks, MAX_REPLICAS):
            swarm.create(f"web{first or ''}", min(MAX_REPLICAS, tasks - first))
        until("assignments", lambda: meter.count("assigned") >= tasks)
        yield "tasks assigned per second", tasks / meter.seconds()
        meter.until_running(tasks)
        yield "  running per second", tasks / meter.seconds()
    yield "  leader's CPU for each, ms", 1000 * meter.cpu() / tasks
    yield "  hosts' CPU for each, ms", 1000 * meter.hosts_cpu() / tasks
    yield "  bytes to agents for each", meter.count("bytes") / tasks
    yield "  messages to each agent", meter.count("messages") / swarm.hosts
    yield "  longest wait for the API, s", max(waits)


def idle(swarm, tasks):
    Meter(swarm).until_quiet()
    time.sleep(CALM)
    until("the snapshots", lambda: not any(swarm.directory.glob("m*/state/manager/raft/*.part")))
    meter = Meter(swarm)
    time.sleep(IDLE)
    share = meter.cpu() / meter.seconds()
    yield "idle leader, % of a core", 100 * share
    yield "  MiB", meter.leader.mebibytes()
    meter = Meter(swarm)
    for number in range(FAILURES):
        swarm.fail_a_task(number)
        time.sleep(IDLE / FAILURES)
    meter.until_running(FAILURES)
    yield "one failed task, ms of leader's CPU", 1000 * (meter.cpu() - share * meter.seconds()) / FAILURES


def asking_all_nodes(swarm, words):
    """The figures' names begin with the command, because they are keys."""
    meter, name = Meter(swarm), words.removeprefix("service ").removesuffix(" web")
    before = sum(cpu_of(each.process) for each in swarm.managers)
    _, seconds, own_cpu = swarm.timed(meter.leader, *words.split())
    managers_cpu = sum(cpu_of(each.process) for each in swarm.managers) - before
    yield f"{words.removesuffix(' web')}, s", seconds
    yield f"  {name}: managers' CPU, s", managers_cpu
    yield f"  {name}: hosts' CPU, s", meter.hosts_cpu()
    yield f"  {name}: swarmctl's CPU, s", own_cpu


def first_lines(swarm, tasks):
    """What a user at a terminal waits for."""
    for words in ("service logs --tail 10 web", "system df", "system prune --force", "stats --no-stream web"):
        first, *_ = swarm.timed(swarm.leader(), *words.split(), terminal=True)
        yield f"first line of {words.partition(' -')[0]}, s", first


def commands(swarm, tasks):
    def seconds(words):
        leader, began = swarm.leader(), time.monotonic()
        swarm.swarmctl(leader, *words.split()).check_returncode()
        return time.monotonic() - began

    for words in ("service ls", "service ps web"):
        yield f"{words}, s", statistics.median(seconds(words) for _ in range(3))
    with api_waits(swarm) as waits:
        for words in ASK_ALL_NODES:
            yield from asking_all_nodes(swarm, words)
    yield "  longest wait for the API then, s", max(waits)


def crash(swarm, tasks):
    if tasks > MAX_REPLICAS:
        yield "all tasks fail → all run again, s", math.nan  # it would take minutes
        return
    meter = Meter(swarm)
    swarm.fail_all_tasks()
    meter.until_running(tasks)
    yield "all tasks fail → all run again, s", meter.seconds()


def losses(swarm, tasks):
    meter = Meter(swarm)
    meter.until_running(swarm.unplug_a_host())
    yield "silent host → its tasks run again, s", meter.seconds()
    yield from restart(swarm, tasks)
    yield "healthy hosts declared down", swarm.verdicts() - 1


def restart(swarm, tasks):
    meter = Meter(swarm)
    meter.leader.stop()
    stopped, serves = meter.seconds(), []

    def start():
        meter.leader.start(swarm.addresses)
        serves.extend((meter.seconds(), cpu_of(meter.leader.process)))

    starting = threading.Thread(target=start)
    starting.start()
    until("new sessions", lambda: meter.count("sessions"))
    swarm.until_connected()
    yield "leader restarts → all sessions back, s", meter.seconds()
    starting.join(LIMIT)
    yield "  the manager serves again, s", serves[0]
    yield "  of these, to stop, s", stopped
    yield "  its CPU to start, s", serves[1]


def encryption(swarm, tasks):
    for figure, words in (("encryption is turned on", "update --encrypted"), ("keys rotate", "rotate-keys")):
        meter, verdicts = Meter(swarm), swarm.verdicts()
        with api_waits(swarm) as waits:
            done = swarm.swarmctl(meter.leader, "swarm", *words.split())
            assert done.returncode == 0, done.stderr
            yield f"{figure}, s", meter.seconds()
            meter.until_quiet()
        assert swarm.verdicts() == verdicts, "healthy hosts were declared down"
    yield "  leader's CPU to rotate, s", meter.cpu()
    yield "  kB to each agent to rotate", meter.count("bytes") / swarm.hosts / 1000
    yield "  messages to each agent to rotate", meter.count("messages") / swarm.hosts
    yield "  longest wait for the API in it, s", max(waits)


def measure(hosts, tasks, managers):
    with large_swarm(hosts, managers) as swarm:
        for step in (connect, overlay, deploy, idle, commands, first_lines, crash, losses, encryption):
            yield from step(swarm, tasks)
    placed, failure = decide_alone(tasks)
    yield "placing alone, tasks per CPU second", placed
    yield "  deciding on one failed task, ms", 1000 * failure


def shown(value):
    return "–" if math.isnan(value) else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def join(hosts, managers):
    hosts, managers = hosts or 3_000, managers or 1
    for figure, value in [("hosts", hosts), ("managers", managers), *joins.measure(hosts, managers)]:
        print(f"{figure:40}{shown(value):>10}")
    print(f"{'one more host joins a swarm of':40}{100:>10}{shown(hosts):>10}")
    for figure, encrypted in (("  each agent's CPU, plain, ms", False), ("  each agent's CPU, encrypted, ms", True)):
        costs = (agent_work.measure(size, encrypted=encrypted, unit="ms") for size in (100, hosts))
        print(f"{figure:40}" + "".join(f"{shown(cost):>10}" for cost in costs))


def main(hosts, tasks, managers):
    sizes = [(hosts or 1_000, tasks or 10_000)] if hosts or tasks else SIZES
    sizes = [(*size, managers or (3 if size[0] > 1_000 else 1)) for size in sizes]
    rows = dict(zip(("hosts", "tasks", "managers"), zip(*sizes, strict=True), strict=True))
    for size in sizes:
        for figure, value in measure(*size):
            rows.setdefault(figure, []).append(value)
            print(f"{size[0]} hosts, {size[1]} tasks: {figure.strip()}: {shown(value)}", file=sys.stderr, flush=True)
    for figure, values in rows.items():
        print(f"{figure:40}" + "".join(f"{shown(value):>10}" for value in values))
