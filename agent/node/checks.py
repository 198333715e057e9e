"""The checks of `swarmctl doctor` on this host. Each finding comes with advice."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.process import run
from swarm.specs.networking.ports import PortKey
from swarm.v1.overview_pb2 import Finding

from agent.network.firewall.host import run_nft
from agent.runtime import cgroups
from agent.runtime.host import choose_runtime
from agent.runtime.host import program as find_program

PROGRAMS = ("conmon", "buildah", "nsenter", "mount", "choom")
CONNECT_TIMEOUT = 3.0
COMMAND_TIMEOUT = 20.0
# Each is tried in a temporary network namespace.
_DEVICES = {
    "bridge": "ip link add name bridge0 type bridge",
    "VXLAN": "ip link add name vxlan0 type vxlan id 1 dstport 4789",
    "veth": "ip link add name veth0 type veth peer name veth1",
}


def finding(check: str, problem: str, advice: str) -> Finding:
    return Finding(type=check, problem=problem, advice=advice)


async def check_host(managers: Iterable[str]) -> list[Finding]:
    """All checks of this host itself. `managers`: HOST:PORT of the managers' cluster ports."""
    found = [*missing_programs(), *missing_controllers()]
    results = await asyncio.gather(_devices(), _nftables(), *(_manager_port(address) for address in managers))
    return found + [each for result in results for each in result]


def missing_programs() -> Iterator[Finding]:
    checks: list[Callable[[], Path]] = [
        partial(choose_runtime, None),
        *(partial(find_program, name) for name in PROGRAMS),
    ]
    for check in checks:
        try:
            check()
        except SwarmError as error:
            problem, _, advice = str(error).partition("; ")
            yield finding("programs", problem, advice or "install it")


def missing_controllers() -> Iterator[Finding]:
    for name in cgroups.missing_controllers(cgroups.hierarchies()):
        problem = f"the cgroup controller {name} is off, so containers that ask for a {name} limit cannot start"
        advice = f"boot the kernel with cgroup_enable={name}; on a Raspberry Pi, add it to /boot/firmware/cmdline.txt"
        yield finding("cgroups", problem, advice)


def port_findings(conflicts: Mapping[PortKey, str], silenced: Mapping[PortKey, str]) -> Iterator[Finding]:
    """Published ports that processes of this host use too. The processes in `silenced` started later."""
    advice = "stop the program, or publish another port"
    for (protocol, number), program in conflicts.items():
        yield finding("ports", f"{program} uses port {number}/{protocol}, so it does not lead to its service", advice)
    for (protocol, number), program in silenced.items():
        yield finding("ports", f"{program} gets no connections: a service has port {number}/{protocol}", advice)


async def _devices() -> list[Finding]:
    found = []
    for name, command in _DEVICES.items():
        done = await run(["unshare", "--net", *command.split()], timeout=COMMAND_TIMEOUT, check=False)
        if done.exit_code != 0:
            reason = done.complaint.partition("\n")[0]
            advice = f"load the module with `modprobe`, or use a kernel that has it (it says: {reason})"
            found.append(finding("kernel", f"the kernel does not offer {name}", advice))
    return found


async def _nftables() -> list[Finding]:
    try:
        await run_nft("list tables")
    except SwarmError as error:
        return [finding("kernel", f"nftables do not work: {error}", "load the module nf_tables")]
    return []


async def _manager_port(address: str) -> list[Finding]:
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except OSError, TimeoutError:
        problem = f"the manager at {address} cannot be reached"
        return [finding("managers", problem, f"start it, or open TCP port {port} between the hosts")]
    writer.close()
    return []
