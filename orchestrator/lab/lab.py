"""Builds, breaks and removes labs. These are the operations behind `swarmctl lab`.

Each operation may be interrupted at any point and repeated: `up` completes an unfinished lab, and `down` removes
whatever is left. `say` receives one line for each step.
"""

import asyncio
import fcntl
import ipaddress
import os
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

from swarm.basics.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError
from swarm.host.labs import OWNER
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.overview_pb2 import Finding

from orchestrator.client import labs, sudo
from orchestrator.lab import faults, forwarder, hosts, memory, registry, requirements, wiring
from orchestrator.lab.disks import Disk
from orchestrator.lab.formation import (
    CALL_TIMEOUT,
    Formation,
    Say,
    ask_managers,
    errors_ungrouped,
    form_swarm,
    join_hosts,
    reasons,
    running_managers,
)
from orchestrator.lab.layout import (
    RUN_ROOT,
    STATE_ROOT,
    Fault,
    LabHost,
    LabLayout,
    LabOptions,
    address6,
    known_labs,
    load,
    plan,
)
from orchestrator.lab.outside import checks, forwarding, machine, openings, relays

READY_TIMEOUT = 300.0  # seconds; long for the same reason as in `formation`
LOCK_TIMEOUT = 300.0
LOG_LEVELS = ("debug", "info", "warning", "error")  # the levels of swarmd


@dataclass(frozen=True)
class HostStatus:
    """The state of a host as seen from outside."""

    host: LabHost
    powered: bool
    daemon: int | None
    manager: int | None
    link_up: bool
    state: str
    faults: list[Fault]


async def up(
    name: str,
    managers: int,
    workers: int,
    say: Say,
    *,
    log_level: str = "info",
    with_registry: bool = True,
    options: LabOptions | None = None,
) -> LabLayout:
    """Builds a lab, or restarts the stopped parts of an existing one.

    Raises AlreadyExists if the lab has another size or other options, FailedPrecondition if its hosts are no longer in
    one swarm, or if this machine lacks something.
    """
    require_root()
    await requirements.check_rights()
    if log_level not in LOG_LEVELS:
        raise InvalidArgument(f"--log-level {log_level!r} is not known; write one of {', '.join(LOG_LEVELS)}")
    async with _exclusively():
        layout = load(name)
        needs_registry = with_registry and layout is None and not (options and options.ipv6)
        requirements.check_programs({"docker-registry": "docker-registry"} if needs_registry else {})
        for warning in await requirements.check_kernel(RUN_ROOT / ".kernel"):
            say(warning)
        if layout is None:
            await _remove(name, say)  # without its description, a lab cannot be used
            layout = plan(name, managers, workers, [*await wiring.taken_subnets(), *_subnets_of_labs()], options)
            say(
                f"Lab {name!r}: {layout.size} in {address6(layout.number, 0) + '/64' if layout.options.ipv6 else layout.subnet}"
            )
        elif (len(layout.managers), len(layout.hosts)) != (managers, managers + workers):
            raise AlreadyExists(
                f"lab {name!r} exists with {layout.size}; remove it with `{labs.command('down', name)}`"
                " or choose another --name"
            )
        elif options is not None and options != layout.options:
            raise AlreadyExists(
                f"lab {name!r} was built with {layout.options.flags() or 'other options'}; remove it with"
                f" `{labs.command('down', name)}` or choose another --name"
            )
        layout = _with_owner(layout, say)
        layout.save()  # also for an existing lab: after a reboot, only the copy on disk is left
        await wiring.wire_switch(layout)
        here = await machine.read()
        await forwarding.start(layout)
        await openings.open_firewalls(layout, here)
        say("Starting the hosts' daemons")
        async with errors_ungrouped(), asyncio.TaskGroup() as group:
            for host in layout.hosts:
                group.create_task(_power_on(layout, host, here, log_level))
    await form_swarm(layout, say, with_registry=with_registry, address_pools=here.address_pools())
    say("Waiting until every host is ready")
    await wait_ready(layout, {host.name for host in layout.hosts})
    for finding in await checks.findings(layout, here):
        say(f"Warning about the lab: {finding.problem}; {finding.advice}")
    return layout


def _with_owner(layout: LabLayout, say: Say) -> LabLayout:
    """Gives a lab to the user who starts it with `sudo`, so that the commands for its swarm work as they are printed."""
    if layout.owner or not sudo.user():
        return layout
    say(f"{sudo.user()} may use its swarm without sudo, which is as powerful as root")
    return replace(layout, owner=int(os.environ["SUDO_UID"]))


def _subnets_of_labs() -> list[ipaddress.IPv4Network]:
    """The subnets of all labs, including those that have not been started since the last reboot."""
    return [layout.subnet for name in known_labs() if (layout := load(name)) is not None]


async def _power_on(layout: LabLayout, host: LabHost, here: machine.Machine, log_level: str = "info") -> None:
    variables = {OWNER: str(layout.owner), **relays.provide_proxy(layout, here)}
    if await hosts.daemon_state(host) is not None:
        relays.relay_dns(host, here)
        for socket in (host.node_socket, host.control_socket, host.docker_socket):
            with suppress(FileNotFoundError):  # the lab may have got its owner after this daemon started
                os.chown(socket, layout.owner, -1)
        return
    if {Fault.HUNG_DISK, Fault.READ_ONLY_DISK} & set(faults.current(host)):
        raise FailedPrecondition(
            f"the disk of {host.name} takes no writes; repair it with `{labs.command('heal', layout.name, host.name)}`"
        )
    if host.memory and not wiring.namespace_exists(host.namespace):
        memory.limit(host, host.memory)
    if layout.options.disks:
        await Disk(host.state_directory).mount()
    await wiring.wire_host(layout, host)
    relays.relay_dns(host, here)
    await hosts.start_daemon(host, log_level=log_level, variables=variables)


async def wait_ready(layout: LabLayout, names: set[str], timeout: float = READY_TIMEOUT) -> None:
    """Waits until the cluster shows all named hosts as ready. Raises DeadlineExceeded and names the missing hosts."""
    missing, request = names, control_pb2.ListRequest()
    try:
        async with asyncio.timeout(timeout):
            while missing:
                response = await ask_managers(
                    layout, lambda stub: stub.ListNodes(request, timeout=CALL_TIMEOUT), timeout
                )
                ready = [node for node in response.nodes if node.status.state == types_pb2.NODE_STATE_READY]
                missing = names - {node.description.hostname for node in ready}
                if missing:
                    await asyncio.sleep(0.1)
    except TimeoutError:
        why = await reasons(layout, missing)
        raise DeadlineExceeded(
            f"{', '.join(sorted(missing))} of lab {layout.name!r} did not become ready within {timeout:g} s"
            f"{f' ({why})' if why else ''}; the logs are in {layout.state_directory}/HOST/logs"
        ) from None


def hosts_with_state(layout: LabLayout) -> list[str]:
    """The hosts whose disk may have a manager's log. If there are any, the lab may contain data that its user needs."""
    return [
        host.name
        for host in layout.hosts
        if (host.state_directory / "manager" / "raft").exists() or Disk(host.state_directory).is_offline()
    ]


async def down(name: str, say: Say) -> None:
    """Removes the lab and everything that belongs to it: processes, namespaces, mounts, rules, cgroups and files.

    If the lab does not exist, it only says so. An earlier, interrupted call may have removed it.
    """
    require_root()
    async with _exclusively():
        if not await _remove(name, say):
            others = labs.described()
            say(f"There is no lab {name!r} on this machine" + (f"; there is {', '.join(others)}" if others else ""))
        if not known_labs() and not await forwarding.restore():
            say("IP forwarding stays on until the next boot, because another program now uses it")


async def _remove(name: str, say: Say) -> bool:
    """Removes the lab. Returns whether there was anything to remove."""
    layout = load(name)
    existed = bool(wiring.namespaces_of(name)) or any((root / name).exists() for root in (RUN_ROOT, STATE_ROOT))
    (STATE_ROOT / name / labs.DESCRIPTION).unlink(missing_ok=True)  # a partly removed lab must not be started again
    names = {host.name for host in layout.hosts} if layout else set()
    for root in (RUN_ROOT / name, STATE_ROOT / name):
        names |= {entry.name for entry in root.iterdir() if entry.is_dir()} if root.is_dir() else set()
    for host_name in sorted(names):
        await hosts.power_off(LabHost(name, host_name, "", ""))
    registry.stop(STATE_ROOT / name)
    forwarder.stop(RUN_ROOT / name)
    relays.stop_proxy(RUN_ROOT / name)
    await wiring.unmount_below(RUN_ROOT / name, STATE_ROOT / name)
    await wiring.unwire(name, layout)
    await forwarding.stop(name)
    if layout is not None:
        await openings.close_firewalls(layout)
    wiring.remove_cgroups(f"/swarm-lab/{name}")
    for root in (RUN_ROOT, STATE_ROOT):
        if (root / name).exists():
            shutil.rmtree(root / name)
    if existed:
        say(f"Lab {name!r} is gone")
    return existed


async def add(name: str, host_name: str, say: Say, *, join: bool = True, memory_bytes: int = 0) -> None:
    """Boots a new host, and lets it join the swarm. Other hosts may be off. If the join fails, `up` repeats it."""
    require_root()
    async with _exclusively():
        before = _existing(name)
        layout = before.with_host(host_name, memory_bytes)
        host = layout.host(host_name)
        managers = await running_managers(before) if join else ()
        layout.save()
        try:
            await start(layout, host)
        except SwarmError:
            await _destroy(layout, host)
            before.save()
            raise
        await forwarder.follow_hosts(layout)
    say(f"{host.name} is up at {host.address}")
    if join:
        await join_hosts(layout, Formation(None, (host,), managers), say)
        await wait_ready(layout, {host.name})


async def remove(layout: LabLayout, host: LabHost) -> None:
    """Destroys a host with its disk. The swarm is not told, so it sees a node that never returns."""
    require_root()
    async with _exclusively():
        smaller = _existing(layout.name).without_host(host.name)  # `layout` may have hosts that are gone
        await _destroy(layout, host)
        smaller.save()
        await forwarder.follow_hosts(smaller)


async def forward(name: str, ports: Sequence[str], *, undo: bool = False) -> dict[int, int]:
    """Forwards each `[LOCAL:]PORT` from 127.0.0.1 to the hosts. Returns all forwarded ports, by their local port."""
    wanted = [forwarder.parse(port) for port in ports]
    require_root()
    requirements.check_programs({"haproxy": "haproxy"})
    async with _exclusively():
        layout = _existing(name)
        _require_started(layout)
        await (forwarder.remove if undo else forwarder.add)(layout, wanted)
        return forwarder.current(layout)


def _existing(name: str) -> LabLayout:
    layout = load(name)
    if layout is None:
        raise labs.no_lab(name)
    return layout


async def _destroy(layout: LabLayout, host: LabHost) -> None:
    await faults.mend_link(layout, host)
    await hosts.power_off(host)
    Disk(host.state_directory).delete()
    if host.state_directory.exists():
        shutil.rmtree(host.state_directory)


async def status(layout: LabLayout) -> list[HostStatus]:
    """The current state of all hosts."""
    require_root()
    found = []
    for host in layout.hosts:
        running = hosts.processes(host)
        state = await hosts.daemon_state(host)
        found.append(
            HostStatus(
                host,
                powered=wiring.namespace_exists(host.namespace),
                daemon=running.daemon,
                manager=running.manager,
                link_up=await wiring.link_is_up(layout, host),
                state=state.state if state is not None else "no answer",
                faults=faults.current(host),
            )
        )
    return found


async def diagnose(name: str) -> list[Finding]:
    """Why the lab does not reach what its machine reaches."""
    layout = load(name)
    return await checks.findings(layout, await machine.read()) if layout else []


async def cut(layout: LabLayout, host: LabHost) -> None:
    """Disconnects the host's network link."""
    _require_powered(host)
    await wiring.set_link(layout, host, up=False)


async def break_host(layout: LabLayout, host: LabHost, fault: Fault, amount: float = 0) -> None:
    """Gives the host a fault, which lasts until `heal`. A gap also ends by itself. `amount`: see `amounts`.

    After a new address, `layout` is out of date."""
    _require_powered(host)
    if fault == Fault.NEW_ADDRESS:
        await _change_address(layout.name, host.name)
    else:
        await faults.begin(layout, host, fault, amount)


async def _change_address(name: str, host_name: str, address: str = "") -> None:
    """Gives a host another address, by default a free one."""
    async with _exclusively():
        before = _existing(name)
        address = address or before.free_address()
        layout = before.with_address(host_name, address)
        await wiring.change_address(before, before.host(host_name), address)
        layout.save()
        await forwarder.follow_hosts(layout)


async def heal(layout: LabLayout, host: LabHost) -> None:
    """Connects the host's network link again, and ends its faults. A host with a read-only disk reboots."""
    _require_powered(host)
    await faults.end(layout, host)
    if Fault.READ_ONLY_DISK in faults.current(host):
        await kill(layout, host)
        await start(layout, host)
    if host.first_address:
        await _change_address(layout.name, host.name, host.first_address)
    await wiring.set_link(layout, host, up=True)


async def kill(layout: LabLayout, host: LabHost) -> None:
    """Simulates a power loss of the host."""
    _require_powered(host)
    disk = Disk(host.state_directory) if layout.options.disks else None
    await faults.mend_link(layout, host)
    await hosts.power_off(host, disk)
    if disk is not None:
        await disk.mount()  # so that users can read its files and logs


async def start(layout: LabLayout, host: LabHost) -> None:
    """Boots a host that was killed, or restarts its daemon."""
    _require_started(layout)
    require_root()
    await _power_on(layout, host, await machine.read())


def _require_started(layout: LabLayout) -> None:
    if not wiring.namespace_exists(layout.switch_namespace):
        raise FailedPrecondition(
            f"lab {layout.name!r} was not started since this machine was; start all of it with `{labs.up_command(layout.name)}`"
        )


def _require_powered(host: LabHost) -> None:
    if not wiring.namespace_exists(host.namespace):
        raise labs.not_running(host.lab, host.name)
    require_root()


def require_root() -> None:
    """Raises FailedPrecondition unless the user is root."""
    if os.geteuid() != 0:
        raise FailedPrecondition(f"a lab makes network namespaces and mounts: run this as root{labs.sudo_advice()}")


@asynccontextmanager
async def _exclusively(timeout: float = LOCK_TIMEOUT) -> AsyncIterator[None]:
    """Allows one lab at a time to be built or removed, because labs share addresses and the forwarding setting."""
    RUN_ROOT.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(RUN_ROOT / ".lock", os.O_CREAT | os.O_RDWR, 0o600)
    try:
        try:
            async with asyncio.timeout(timeout):
                while True:
                    try:
                        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                        break
                    except BlockingIOError:
                        await asyncio.sleep(0.1)
        except TimeoutError:
            raise DeadlineExceeded("another lab is being built or removed on this machine; try again") from None
        yield
    finally:
        os.close(descriptor)
