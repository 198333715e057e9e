"""The checks of one node. Its *probe* is a container that also serves the checks of the overlay network."""

import asyncio
import hashlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial

from swarm.specs.images.references import pin_to_digest
from swarm.v1 import node_pb2
from swarm.v1.control_pb2 import ServiceLogsRequest
from swarm.v1.types_pb2 import Node, Task

from orchestrator.cli.commands.system.acceptance.plan import obstacle
from orchestrator.cli.commands.system.acceptance.results import Check, Problem
from orchestrator.cli.commands.system.acceptance.trial import TRANSFER, Trial, images_of

LARGE_MIB = 4
SYNCS, SLOW_SYNC = 5, 1.0  # writes, and the seconds that they may take on average
_SERVER = (
    f"mkdir /www; echo small >/www/small; head -c {LARGE_MIB << 20} /dev/urandom >/www/large; "
    "md5sum </www/large >/www/sum; httpd -h /www; echo started"
)
_LIMITS = {"memory": "32M", "cpus": "0.5", "pids": 32}
_JOURNAL = "`journalctl -u swarmd` on that host says more"


@dataclass(frozen=True)
class Probe:
    node: Node
    service: str
    task: Task


async def check_node(trial: Trial, node: Node) -> Probe | None:
    """Returns the probe if commands run in it."""
    probe = Probe(node, f"probe{node.number}", Task())
    advice = f"check the host's disk and container runtime; {_JOURNAL}"
    if not await trial.check(Check.START, node, _start(trial, probe), advice):
        return None
    task, advice = probe.task, f"check the host's disk, and that managers reach its TCP port 7946; {_JOURNAL}"
    has_exec, _ = await asyncio.gather(
        trial.check(Check.EXEC, node, _exec(trial, task), advice),
        trial.check(Check.LOGS, node, trial.until(partial(_logs, trial, task)), advice),
    )
    if not has_exec:
        return None
    secret = trial.expect(task, "cat /run/secrets/token", _token(trial), "the container cannot read its secret")
    await asyncio.gather(
        trial.check(
            Check.SECRET, node, secret, "look for denials in `journalctl -k`, and for programs that clean /run"
        ),
        trial.check(Check.SECURITY, node, _security(trial, task), "upgrade crun, runc and apparmor on that host"),
        trial.check(Check.DISK, node, _disk(trial, task), "look for errors in `journalctl -k`, or use a faster disk"),
        trial.check(Check.LIMITS, node, _limits(trial, node), "enable the cgroup controllers cpu, memory and pids"),
    )
    return probe


def _token(trial: Trial) -> str:
    """The content of the secret. It protects nothing."""
    return hashlib.sha256(trial.name.encode()).hexdigest()


async def _start(trial: Trial, probe: Probe) -> None:
    """Fills in the probe's task."""
    if problem := obstacle(probe.node):
        raise problem

    async def requests() -> AsyncIterator[node_pb2.ImportRequest]:
        yield node_pb2.ImportRequest(options=node_pb2.ImportRequest.Options(reference=trial.image, busybox=True))

    async for _ in trial.managers.stream(images_of(probe.node, lambda stub: stub.Import), requests(), trial.timeout):
        pass
    service = trial.service(
        probe.node,
        _SERVER,
        networks=["probes"],
        secrets=["token"],
        volumes=[f"{probe.service}:/data"],
        security_opt=["no-new-privileges:true"],
    )
    await trial.deploy(
        {probe.service: service},
        networks={"probes": {"internal": True}},
        secrets={"token": {"content": _token(trial)}},
        volumes={probe.service: {}},
    )
    probe.task.CopyFrom(await trial.running(probe.service, probe.node))


async def _exec(trial: Trial, task: Task) -> None:
    if (printed := await trial.shell(task, "echo $((6 * 7))")) != "42":
        raise Problem(f"a command did not run in the container: {printed or 'it printed nothing'}", _JOURNAL)


async def _logs(trial: Trial, task: Task) -> None:
    request = ServiceLogsRequest(reference=task.id, tail=-1)
    records = [record async for record in trial.stream(lambda stub: stub.ServiceLogs, request)]
    if not any(record.line == b"started" for record in records):
        raise Problem(next((each.notice for each in records if each.notice), "the log lacks the container's output"))


async def _security(trial: Trial, task: Task) -> None:
    await trial.expect(task, "grep NoNewPrivs /proc/1/status", "1", "no-new-privileges has no effect")
    await trial.expect(task, "grep Seccomp: /proc/1/status", "2", "the container has no seccomp filter")
    # crun stacks AppArmor profiles under no-new-privileges. The host's profiles then confine programs, and deny signals.
    script, advice = "grep -qs crun /proc/1/attr/current || echo alone", "upgrade swarmd there, and install runc"
    await trial.expect(task, script, "alone", "containers also have the AppArmor profile of crun", advice)
    script = "sleep 9 & kill -9 $! && echo killed"
    await trial.expect(task, script, "killed", "processes with no-new-privileges cannot signal each other")


async def _disk(trial: Trial, task: Task) -> None:
    write = "dd if=/dev/zero of=/data/synced bs=4k count=1 conv=fsync status=none"
    printed = await trial.shell(task, f"time -f %e sh -ec 'for n in $(seq {SYNCS}); do {write}; done'")
    if not re.fullmatch(r"\d+\.\d+", printed):
        raise Problem("a volume takes no synced write: " + printed.partition("\n")[0])
    if (seconds := float(printed) / SYNCS) > SLOW_SYNC:
        raise Problem(f"a synced write takes {seconds:.1f} s, which is too slow for managers and databases")


async def _limits(trial: Trial, node: Node) -> None:
    """Checks that the node enforces limits.

    It needs a container of its own, because a host without a controller refuses to start it."""
    name = f"limits{node.number}"
    await trial.deploy({name: trial.service(node, deploy={"resources": {"limits": _LIMITS}})})
    task = await trial.running(name, node)
    scripts = {  # each ends by itself, also without a limit
        "memory": "dd if=/dev/zero of=/dev/null bs=96M count=1; [ $? = 137 ]",
        # On a busy host no program reaches its quota, so this asks the kernel.
        "CPU": 'grep -qs "^[1-9]" /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us',
        "process": "! sh -c 'for n in $(seq 40); do sleep 600 & done' >/dev/null 2>&1",
    }
    ignored = []
    for limit, script in scripts.items():
        if "enforced" not in await trial.shell(task, f"{script} && echo enforced"):
            ignored.append(limit)
    if ignored:
        raise Problem(f"the kernel did not enforce a container's limit: {', '.join(ignored)}")


async def pull(trial: Trial, node: Node) -> None:
    """Pulls by digest, so that no tag of the node moves. Removes the image unless the node had it."""
    call = partial(trial.managers.call, timeout=trial.timeout)
    request = node_pb2.ImageRequest(reference=trial.plan.options.image)
    before = await call(images_of(node, lambda stub: stub.List), node_pb2.ListImagesRequest(nameless=True))
    resolved = await call(images_of(node, lambda stub: stub.Resolve), request)
    request.reference = pin_to_digest(resolved.reference, resolved.digest)
    progress = trial.managers.stream(images_of(node, lambda stub: stub.Pull), request, TRANSFER * trial.timeout)
    image_id = [each.image_id async for each in progress][-1]
    if all(image.id != image_id for image in before.images):
        await call(images_of(node, lambda stub: stub.Remove), node_pb2.RemoveImageRequest(reference=image_id))
