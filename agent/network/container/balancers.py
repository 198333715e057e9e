"""Changes virtual IPs in a container's table with netlink messages.

A change of a service reaches every container on its network. libnftables would first read each container's whole table,
so its cost grows with the number of services. These messages touch only the virtual IPs that changed. They leave the
table exactly as `task_rules` describes it.

Pure. The numbers of messages and attributes come from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from functools import lru_cache

from agent.network.container.rules import Backends, chain_of
from agent.network.kernel.netlink import NLM_F_CREATE, attribute, frame, nested, text
from agent.network.kernel.ruleset import ELEMENTS_PER_COMMAND, turned
from agent.network.layout import TABLE

_SUBSYSTEM = 10
_BEGIN, _END = 16, 17
_NEW_CHAIN, _DELETE_CHAIN, _NEW_RULE, _DELETE_RULES, _NEW_SET, _NEW_ELEMENTS, _DELETE_ELEMENTS = 3, 5, 6, 8, 9, 12, 14
_GOTO = 0xFFFFFFFC
_REGISTER = 1
_DNAT = 1
_UNNAMED = "__map%d"  # the kernel fills in a number
_UNNAMED_MAP = 0x1 | 0x2 | 0x8  # anonymous, constant, map
# Only `nft list` reads these: the types of keys and values, and that keys are in host order and values in network order.
_INTEGER, _ADDRESS = 4, 7
_BYTE_ORDERS = struct.pack("=BBIBBI", 0, 4, 1, 1, 4, 2)


def transaction(old: Backends, new: Backends, rotation: int) -> bytes:
    """The messages that turn `old` into `new` in one step; empty if they are equal."""
    changed = sorted({address for address, _ in old.items() ^ new.items()})
    if not changed:
        return b""
    messages = [
        _change(
            address, address in old, bool(old.get(address)), turned(new[address], rotation) if address in new else None
        )
        for address in changed
    ]
    head = struct.pack(">BBH", socket.AF_UNSPEC, 0, _SUBSYSTEM)
    return b"".join((frame(_BEGIN, 0, 0, head), *messages, frame(_END, 0, 0, head)))


@lru_cache(maxsize=64)  # the containers of a host get the same changes
def _change(address: str, existed: bool, served: bool, backends: tuple[str, ...] | None) -> bytes:
    """`backends` is None if the virtual IP is gone."""
    chain, key = chain_of(address), _value(1, socket.inet_aton(address))
    messages = []
    if not existed or backends is None:
        messages.append(_elements(_DELETE_ELEMENTS if existed else _NEW_ELEMENTS, text(2, "addresses"), [key]))
    if served:
        messages.append(_message(_DELETE_RULES, text(2, chain)))
    if served and not backends:
        messages += [_elements(_DELETE_ELEMENTS, text(2, "vips"), [key]), _message(_DELETE_CHAIN, text(3, chain))]
    if backends and not served:
        verdict = nested(2, nested(2, _number(1, _GOTO), text(2, chain)))
        messages += [_message(_NEW_CHAIN, text(3, chain)), _elements(_NEW_ELEMENTS, text(2, "vips"), [key + verdict])]
    if backends:
        messages += _rule(address, backends)
    return b"".join(messages)


def _rule(address: str, backends: tuple[str, ...]) -> Iterator[bytes]:
    """`dnat to BACKEND`, or `dnat to numgen inc mod N map { 0 : BACKEND, … }`."""
    if len(backends) == 1:
        choice = _expression("immediate", _number(1, _REGISTER), _value(2, socket.inet_aton(backends[0])))
    else:
        map_id = int.from_bytes(socket.inet_aton(address), "big")  # unique within the transaction
        yield from _map(map_id, backends)
        choice = _expression("numgen", _number(1, _REGISTER), _number(2, len(backends)), _number(3, 0))
        choice += _expression(
            "lookup", text(1, _UNNAMED), _number(2, _REGISTER), _number(3, _REGISTER), _number(4, map_id)
        )
    translation = _expression("nat", _number(1, _DNAT), _number(2, socket.AF_INET), _number(3, _REGISTER))
    yield _message(_NEW_RULE, text(2, chain_of(address)), nested(4, choice, translation))


def _map(map_id: int, backends: tuple[str, ...]) -> Iterator[bytes]:
    name, size = text(2, _UNNAMED), nested(9, _number(1, len(backends)))
    keys, values = _number(4, _INTEGER) + _number(5, 4), _number(6, _ADDRESS) + _number(7, 4)
    yield _message(
        _NEW_SET, name, _number(3, _UNNAMED_MAP), keys, values, size, _number(10, map_id), attribute(13, _BYTE_ORDERS)
    )
    pairs = [_value(1, struct.pack("=I", turn)) + _value(2, socket.inet_aton(one)) for turn, one in enumerate(backends)]
    for start in range(0, len(pairs), ELEMENTS_PER_COMMAND):
        yield _elements(_NEW_ELEMENTS, name + _number(4, map_id), pairs[start : start + ELEMENTS_PER_COMMAND])


def _elements(kind: int, of_set: bytes, elements: list[bytes]) -> bytes:
    return _message(kind, of_set, nested(3, *(nested(1, element) for element in elements)))


def _message(kind: int, *attributes: bytes) -> bytes:
    flags = NLM_F_CREATE if kind in (_NEW_CHAIN, _NEW_RULE, _NEW_SET, _NEW_ELEMENTS) else 0
    head = struct.pack(">BBH", socket.AF_INET, 0, 0)
    return frame(_SUBSYSTEM << 8 | kind, flags, 0, b"".join((head, text(1, TABLE), *attributes)))


def _expression(name: str, *attributes: bytes) -> bytes:
    return nested(1, text(1, name), nested(2, *attributes))


@lru_cache(maxsize=8192)
def _value(kind: int, data: bytes) -> bytes:
    return nested(kind, attribute(1, data))


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack(">I", value))
