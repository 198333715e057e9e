"""Ranges of ports in Compose files. Pure.

The model has one entry for each port, as in Docker Compose, so that a later file can override a part of a range.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.network.addresses import bracketed
from swarm.specs.networking.ports import MAX_PORT_ENTRIES, span

from orchestrator.stacks.compose.nodes import Node

_NUMBERS = ("published", "target")


def single_ports(entry: Node) -> list[Any]:
    """Splits a range in either syntax: `8000-8001:80-81` → `8000:80`, `8001:81`.

    Many published ports for one target are a choice, and stay together."""
    if isinstance(entry.value, str):
        outside, colon, inside = entry.value.rpartition(":")
        target, slash, protocol = inside.partition("/")
        address, second_colon, published = outside.rpartition(":")
        pairs = _pairs(published, target, entry.value)
        return [f"{address}{second_colon}{outer}{colon}{inner}{slash}{protocol}" for outer, inner in pairs]
    published, target = (str(entry.get(key) or "") for key in _NUMBERS)
    pairs = _pairs(published, target, f"{published}:{target}")
    if pairs == [(published, target)]:
        return [entry.value]
    return [
        entry.value | {key: entry.child(key).with_value(text) for key, text in zip(_NUMBERS, pair, strict=True) if text}
        for pair in pairs
    ]


def _pairs(published: str, target: str, text: str) -> list[tuple[str, str]]:
    targets = _range(target)
    if len(targets) < 2:
        return [(published, target)]
    numbers = _range(published) if published else [""] * len(targets)
    if len(numbers) != len(targets):
        raise InvalidArgument(f"{text!r}: write ranges of the same length")
    return list(zip(numbers, targets, strict=True))


def _range(text: str) -> list[str]:
    match = re.fullmatch(r"([0-9]{1,5})-([0-9]{1,5})", text)
    return [str(port) for port in range(int(match[1]), int(match[2]) + 1)] if match else [text]


def with_ranges(ports: Sequence[Mapping[str, Any]]) -> list[Any]:
    """The entries to print for single ports in the long syntax. As in a spec, only too many ports become ranges."""
    if len(ports) <= MAX_PORT_ENTRIES:
        return list(ports)
    runs: list[list[Mapping[str, Any]]] = []
    for port in ports:
        if runs and port == _following(runs[-1][-1]):
            runs[-1].append(port)
        else:
            runs.append([port])
    return [_written(run[0], len(run) - 1) if len(run) > 1 else run[0] for run in runs]


def _following(port: Mapping[str, Any]) -> Mapping[str, Any] | None:
    published = str(port.get("published", ""))
    return (
        {**port, "published": str(int(published) + 1), "target": port["target"] + 1} if published.isdecimal() else None
    )


def _written(first: Mapping[str, Any], further: int) -> Any:
    """A range in the short syntax if that can say it, because Docker reads no other."""
    published, target = (span(int(first[key]), further) for key in _NUMBERS)
    address = first.get("host_ip", "")
    if first.get("mode") == "host" or first.keys() & {"name", "app_protocol"} or not isinstance(address, str):
        return {**first, "published": published, "target": target}
    return f"{bracketed(address)}:{published}:{target}/{first.get('protocol', 'tcp')}".removeprefix(":")
