"""Makes a network link bad: gaps, loss, a low rate or a small MTU.

A link is a veth pair, and both ends get the same treatment. Each end drops packets as they arrive, so the sender sees no
error, as on a real link. The faults combine, and a second call for one fault replaces the first.
"""

import asyncio
from typing import NamedTuple

from swarm.host import process

from orchestrator.lab.wiring import NAMESPACES

_ALL_SEGMENTS = 65535  # the kernel's default for `gso_max_segs`


class End(NamedTuple):
    namespace: str
    device: str


type Link = tuple[End, End]


async def interrupt(link: Link, seconds: float) -> None:
    """Drops all packets for this time, and returns at once. The kernel ends the gap, so a busy machine cannot extend it."""

    async def at(end: End) -> None:
        element = f'"{end.device}" timeout {round(seconds * 1000)}ms'
        await _program(
            end,
            f"set gap {{ type ifname; flags timeout; }}\n{_chain(end, 'gap')}",
            f"flush set {_name(end)} gap",
            f"add element {_name(end)} gap {{ {element} }}",
            *_only_rule(end, "gap", "iifname @gap drop"),
        )

    await asyncio.gather(*map(at, link))


async def lose(link: Link, percent: float) -> None:
    """Drops this share of the packets in each direction, at random."""
    await _drop(link, "loss", f"numgen random mod 1000000 <= {round(percent * 10_000) - 1}")


async def limit_size(link: Link, mtu: float) -> None:
    """Drops larger IP packets, without an ICMP error."""
    await _drop(link, "too_large", f"meta length > {round(mtu)}")


async def limit_rate(link: Link, megabits: float) -> None:
    """Carries at most this many megabits a second in each direction."""
    bucket = "tbf", "rate", f"{round(megabits * 1e6)}bit", "burst", "32k", "latency", "50ms"
    for end in link:
        await _run(end, "tc", "qdisc", "replace", "dev", end.device, "root", *bucket)


async def mend(link: Link) -> None:
    """Ends all faults of the link."""
    for end in link:
        await _program(end, "", f"delete table {_name(end)}")
        await _send_segments(end, _ALL_SEGMENTS)
        await _run(end, "tc", "qdisc", "delete", "dev", end.device, "root", check=False)  # fails if there is none


async def _drop(link: Link, chain: str, packets: str) -> None:
    for end in link:
        await _send_segments(end, 1)
    for end in link:
        await _program(end, _chain(end, chain), *_only_rule(end, chain, f"{packets} drop"))


async def _send_segments(end: End, count: int) -> None:
    """Limits how many TCP segments one packet of the device may carry.

    By default, the kernel passes many TCP segments over a veth pair as one large packet."""
    await _run(end, "ip", "link", "set", end.device, "gso_max_segs", str(count))


def _name(end: End) -> str:
    return f"netdev lab-{end.device}"


def _chain(end: End, name: str) -> str:
    return f'chain {name} {{ type filter hook ingress device "{end.device}" priority -500; }}'


def _only_rule(end: End, chain: str, rule: str) -> tuple[str, str]:
    return f"flush chain {_name(end)} {chain}", f"add rule {_name(end)} {chain} {rule}"


async def _program(end: End, declarations: str, *commands: str) -> None:
    script = "\n".join((f"table {_name(end)} {{", declarations, "}", *commands, ""))
    await _run(end, "nft", "-f", "-", stdin=script.encode())


async def _run(end: End, *command: str, stdin: bytes | None = None, check: bool = True) -> None:
    await process.run(["nsenter", f"--net={NAMESPACES / end.namespace}", *command], stdin=stdin, check=check)
