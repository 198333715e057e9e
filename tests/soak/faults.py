"""Injects faults into the hosts of a lab, and heals them."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence

from swarm.host import process

from orchestrator.lab import hosts, layout
from orchestrator.lab import lab as labs
from tests.soak.plan import Fault, Kind
from tests.support.lab import TestLab, isolate


def inject(lab: TestLab, faults: Sequence[Fault]) -> None:
    _at_once(_inject, lab, faults)


def heal(lab: TestLab, faults: Sequence[Fault]) -> None:
    _at_once(_heal, lab, faults)


def _at_once(action: Callable[[TestLab, Fault], Awaitable[None]], lab: TestLab, faults: Sequence[Fault]) -> None:
    async def together() -> None:
        await asyncio.gather(*(action(lab, fault) for fault in faults))

    asyncio.run(together())


async def _inject(lab: TestLab, fault: Fault) -> None:
    host = lab.host(fault.target)
    match fault.kind:
        case Kind.KILL_MANAGER | Kind.KILL_AGENT:
            _signal(lab, fault, signal.SIGKILL)
        case Kind.HANG_MANAGER | Kind.HANG_AGENT:
            _signal(lab, fault, signal.SIGSTOP)
        case Kind.CUT:
            await labs.cut(lab.layout, host)
        case Kind.OFF:
            hosts.kill(hosts.processes(host).all)
            await process.run(["sync", "--file-system", host.state_directory])
            await labs.kill(lab.layout, host)
        case Kind.POWER_CUT | Kind.LOST:
            await labs.cut(lab.layout, host)  # or its kernel would close the connections of the killed processes
            await labs.kill(lab.layout, host)
        case _:
            await labs.break_host(lab.layout, host, layout.Fault(fault.kind))


async def _heal(lab: TestLab, fault: Fault) -> None:
    host = lab.host(fault.target)
    match fault.kind:
        case Kind.KILL_MANAGER:
            pass  # swarmd starts it again
        case Kind.KILL_AGENT:
            await hosts.start_daemon(host)
        case Kind.HANG_MANAGER | Kind.HANG_AGENT:
            hosts.kill(hosts.processes(host).all, signal.SIGCONT)
        case Kind.OFF | Kind.POWER_CUT:
            await labs.start(lab.layout, host)
        case _:
            await labs.heal(lab.layout, host)
    isolate(lab, host.name)  # a boot brings the default route back


def _signal(lab: TestLab, fault: Fault, number: int) -> None:
    found = hosts.processes(lab.host(fault.target))
    pid = found.daemon if fault.kind.hits_node else found.manager
    assert pid is not None, f"{fault}: the process does not run"
    hosts.kill([pid], number)
