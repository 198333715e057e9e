"""The faults of `lab break`, with which a host keeps running but only half works.

Each touches only the host's own namespace, link, disk or cgroup. A file in the host's run directory records it. So a power cut
ends the fault and its record together, except that a full disk stays full. A new address stays too: it is part of the layout.
"""

import time
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import VXLAN_PORT, WIREGUARD_PORTS
from swarm.host import process

from orchestrator.client import labs
from orchestrator.lab import links, memory, wiring
from orchestrator.lab.disks import Disk
from orchestrator.lab.layout import Fault, LabHost, LabLayout

SPARE_MEMORY = 32 << 20  # bytes
_OF_DISKS = {Fault.HUNG_DISK: Disk.freeze, Fault.FULL_DISK: Disk.fill, Fault.READ_ONLY_DISK: Disk.abort}
_OF_LINKS = {
    Fault.GAP: links.interrupt,
    Fault.LOSS: links.lose,
    Fault.THIN_LINK: links.limit_rate,
    Fault.SMALL_MTU: links.limit_size,
}
_PORTS = f"{{ {', '.join(map(str, (VXLAN_PORT, *WIREGUARD_PORTS)))} }}"
# The family of an nftables table, and what it drops at each hook. `sx*` are the overlays' tunnels, before any encryption.
_DROPPED = {
    Fault.TUNNEL: ("inet", {"input": f"udp dport {_PORTS}", "output": f"udp dport {_PORTS}"}),
    Fault.TUNNEL_TCP: (
        "bridge",
        {"prerouting": 'iifname "sx*" ip protocol tcp', "postrouting": 'oifname "sx*" ip protocol tcp'},
    ),
    Fault.INCOMING: ("inet", {"prerouting": 'iifname "eth0"'}),
    Fault.OUTGOING: ("inet", {"postrouting": 'oifname "eth0"'}),
}


def current(host: LabHost) -> list[Fault]:
    return [fault for fault in Fault if _has(host, fault)]


def _has(host: LabHost, fault: Fault) -> bool:
    record = _record(host, fault)
    if fault == Fault.NEW_ADDRESS:
        return bool(host.first_address)
    if fault == Fault.GAP:
        return record.exists() and time.monotonic() < float(record.read_text() or 0)
    return record.exists() or (fault == Fault.FULL_DISK and Disk(host.state_directory).is_filled())


async def begin(layout: LabLayout, host: LabHost, fault: Fault, amount: float) -> None:
    """Begins any fault but a new address. `amount`: see `amounts`.

    Raises FailedPrecondition for a fault of the disk, if the host has no disk of its own or that has a fault."""
    if fault in _OF_LINKS:
        _record(host, fault).touch()  # first, so that `mend_link` also undoes an interrupted call
        await _OF_LINKS[fault](link_of(layout, host), amount)
        if fault == Fault.GAP:
            _record(host, fault).write_text(str(time.monotonic() + amount))
        return
    if fault in current(host):
        return
    if fault in _OF_DISKS:
        _require_healthy_disk(layout, host, fault)
        await _OF_DISKS[fault](Disk(host.state_directory))
    elif fault == Fault.LOW_MEMORY:
        size = memory.in_use(host) + SPARE_MEMORY
        memory.limit(host, min(size, host.memory or size))
    else:
        chains = "".join(
            f"chain {hook} {{ type filter hook {hook} priority -300; {packets} drop; }}\n"
            for hook, packets in _DROPPED[fault][1].items()
        )
        await _nft(host, f"{_table(fault)} {{\n{chains}}}")
    _record(host, fault).touch()


async def end(layout: LabLayout, host: LabHost) -> None:
    """Ends all faults but a new address, and a read-only disk, which needs a reboot."""
    await mend_link(layout, host)
    disk = Disk(host.state_directory)
    await disk.thaw()  # also without a record: `begin` may have been interrupted
    for fault in set(current(host)) - {Fault.READ_ONLY_DISK}:
        if fault == Fault.FULL_DISK:
            await disk.free()
        elif fault == Fault.LOW_MEMORY:
            memory.limit(host, host.memory)
        elif fault in _DROPPED:
            await _nft(host, f"{_table(fault)}\ndelete {_table(fault)}")
        _record(host, fault).unlink(missing_ok=True)


async def mend_link(layout: LabLayout, host: LabHost) -> None:
    """Ends the faults of a host's link.

    Call it before a power cut too, because the switch would keep its part of the faults."""
    records = [_record(host, fault) for fault in _OF_LINKS]
    if any(record.exists() for record in records) and wiring.namespace_exists(host.plugged_namespace):
        await links.mend(link_of(layout, host))
    for record in records:
        record.unlink(missing_ok=True)


def link_of(layout: LabLayout, host: LabHost) -> links.Link:
    return links.End(layout.switch_namespace, host.name), links.End(host.plugged_namespace, "eth0")


def _require_healthy_disk(layout: LabLayout, host: LabHost, fault: Fault) -> None:
    if not Disk(host.state_directory).is_online():
        raise FailedPrecondition(
            f"{fault} needs a host with its own disk, and {host.name} of lab {layout.name!r} has none; "
            f"build a lab with `{labs.command('up --disks')}`"
        )
    if others := _OF_DISKS.keys() & current(host):
        raise FailedPrecondition(
            f"{host.name} already has the fault {min(others)}; "
            f"end it with `{labs.command('heal', layout.name, host.name)}`"
        )


def _record(host: LabHost, fault: Fault) -> Path:
    return host.run_directory / f"fault-{fault}"


def _table(fault: Fault) -> str:
    return f"table {_DROPPED[fault][0]} lab-{fault}"


async def _nft(host: LabHost, rules: str) -> None:
    await process.run(["nsenter", f"--net={host.namespace_path}", "nft", "-f", "-"], stdin=f"{rules}\n".encode())
