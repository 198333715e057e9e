"""Looks at the swarm: through the managers, and at the processes and disks of the hosts."""

import contextlib
import json
import os
import subprocess
from collections.abc import Collection, Iterable
from datetime import datetime
from pathlib import Path

from swarm.v1 import control_pb2, stacks_pb2
from swarm.v1.types_pb2 import VolumeSpec

from agent.volumes.upgrades import KEPT
from orchestrator.lab.formation import CALL_TIMEOUT
from orchestrator.wording.releases import outcome_of
from tests.soak import rules
from tests.soak.clients import Clients, numbers_in
from tests.soak.facts import Container, Effect, Problem, Push, Release, View
from tests.soak.plan import MONITORING, SHOP, SMALL_STACKS
from tests.soak.projects import VOLUME
from tests.support.lab import TestLab


def view(lab: TestLab, clients: Clients) -> View:
    unready = [
        name
        for name, node in lab.nodes().items()
        if node["status"]["state"] != "ready" or node.get("manager_status") not in (None, "", "Leader", "Reachable")
    ]
    listed = lab.ask(lambda stub: stub.ListServices(control_pb2.ListRequest(), timeout=CALL_TIMEOUT))
    for each in listed.services:
        if each.service.spec.mode.HasField("replicated") and each.healthy < each.desired:
            unready.append(each.service.spec.name)
    history = [each for stack in (SHOP, *SMALL_STACKS) for each in releases(lab, stack)]
    silent = [
        f"{client} at the floating address" for client, own in clients.since(0).items() if not rules.is_served(own)
    ]
    for stack, hosts in clients.entrances().items():
        silent += [f"{stack} at {host}" for host, address in hosts.items() if not clients.reaches(stack, address)]
    running = containers(lab.name)
    others = {host.name for host in lab.layout.hosts} - {each.node for each in running if each.role == "writer"}
    copied = frozenset().union(*(copy_on(lab, host) for host in others))
    names = [each.service.spec.name for each in listed.services]
    clones = [name for name in names if name.partition("_")[0] not in (SHOP, *SMALL_STACKS, MONITORING)]
    clones += [
        f"rehearsal {each.number}"
        for each in _stack(lab, SHOP).rehearsals
        if each.state == stacks_pb2.RELEASE_STATE_PENDING
    ]
    return View(unready, history, names, running, silent, copied, clones)


def _stack(lab: TestLab, name: str) -> control_pb2.GetStackResponse:
    return lab.ask(lambda stub: stub.GetStack(control_pb2.GetRequest(reference=name), timeout=CALL_TIMEOUT))


def push(lab: TestLab, manager: str, commit: str) -> Push:
    """Raises CommandFailed."""
    deployments = lab.json("source", "inspect", SHOP, node=manager)[0]["status"]["deployments"]
    own = [each for each in deployments if each["commit"] == commit]
    if not own:
        return Push("")
    was_rehearsed, was_released = any(each["rehearsal_id"] for each in own), any(int(each["release"]) for each in own)
    state = own[0]["state"].lower()
    if int(own[0]["waiting_request"]):
        state = "waiting"
    elif own[0]["retry_at"]:
        state = "retrying"
    return Push(state, own[0]["error"], was_rehearsed, was_released)


def forecast(lab: TestLab, hosts: Iterable[str]) -> dict[str, Effect]:
    """What the swarm expects if it loses all these hosts, by domain or volume."""
    found = {}
    for each in lab.json("status", *(f"--without={host}" for host in hosts))["forecasts"][0]["effects"]:
        if each["type"] != "service":
            since = datetime.fromisoformat(each["data_since"]).timestamp() if each["data_since"] else None
            found[each["name"]] = Effect(each["name"], each["outcome"], float(each["seconds"]), since)
    return found


def holder(lab: TestLab, address: str) -> str:
    """The host that has the floating address. Empty if none has."""
    for host in lab.layout.managers:
        if subprocess.check_output(["ip", "-n", host.namespace, "address", "show", "to", address], timeout=60):
            return host.name
    return ""


def releases(lab: TestLab, stack: str) -> list[Release]:
    """The newest first."""
    found = _stack(lab, stack).releases
    return [
        Release(
            stack, each.number, outcome_of(each, found), each.source == stacks_pb2.RELEASE_SOURCE_DEPLOY, each.error
        )
        for each in found
    ]


def problems(lab: TestLab, manager: str = "") -> list[Problem]:
    """What `status` reports. If the command itself fails, that is the only problem."""
    try:
        done = lab.run("status", "--format=json", node=manager)
    except subprocess.TimeoutExpired:
        return [Problem("command", "status", "no-response", "does not end")]
    if not done.stdout:
        return [Problem("command", "status", "no-response", done.stderr.strip())]
    findings = json.loads(done.stdout)["findings"]
    return [
        Problem(each["type"], each["name"], each["kind"], each["problem"], each["advice"])
        for each in findings
        if not each["note"]
    ]


def containers(lab_name: str) -> list[Container]:
    """The containers of the stacks that ran at one moment. A single pass could see a container and then its successor."""
    first = {pid: found for pid in os.listdir("/proc") if pid.isdigit() and (found := _container(lab_name, pid))}  # noqa: PTH208
    return sorted(found for pid, found in first.items() if _container(lab_name, pid))


def _container(lab_name: str, pid: str) -> Container | None:
    """Only the first process of a container counts. Its forks have the same command."""
    with contextlib.suppress(OSError, ValueError, KeyError):
        command = Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
        if (
            command[:3] == ["sh", "/start", lab_name]
            and f"NSpid:\t{pid}\t1\n" in Path(f"/proc/{pid}/status").read_text()
        ):
            variables = dict(each.partition("=")[::2] for each in Path(f"/proc/{pid}/environ").read_text().split("\0"))
            return Container(command[3], command[4], variables["NODE"])
    return None


def copy_on(lab: TestLab, host: str) -> frozenset[int]:
    try:
        rows = lab.host(host).state_directory / f"volumes/.copies/{VOLUME}/complete/content/rows"
        return numbers_in(rows.read_text(errors="replace"))
    except OSError:
        return frozenset()


def earlier_volumes(lab: TestLab) -> dict[str, list[str]]:
    """The contents that each node has set aside, without those that it keeps around a new version, up to their limits."""

    def labels_of(volume: Path) -> Collection[str]:
        spec = volume.with_name(f".{volume.name}.spec")
        return VolumeSpec.FromString(spec.read_bytes()).labels if spec.exists() else ()

    def unexplained(volumes: list[Path]) -> list[str]:
        kept = [[each for each in volumes if label in labels_of(each)][-limit:] for label, limit in KEPT.items()]
        return [each.name for each in volumes if not any(each in of_kind for of_kind in kept)]

    found = {host.name: host.state_directory.glob(f"volumes/{VOLUME}.before-*") for host in lab.layout.hosts}
    return {name: unexplained(sorted(volumes)) for name, volumes in found.items()}
