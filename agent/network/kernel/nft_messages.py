"""Encodes the commands of `ruleset` as netlink messages, for the changes of virtual IPs.

A change of a service reaches every container on its network. libnftables would first read each container's whole table,
so its cost grows with the number of services. This encoder knows only what these changes need: regular chains, `Dnat` rules
with several backends, and elements with IPv4 addresses as keys and an address or `jump CHAIN` as values.

Pure. The numbers of messages and attributes come from linux/netfilter/nf_tables.h.
"""

import socket
import struct
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import batched

from agent.network.kernel.netlink import NLM_F_APPEND, NLM_F_CREATE, attribute, frame, nested, text
from agent.network.kernel.ruleset import ELEMENTS_PER_COMMAND, Dnat, Elements, NftCommand, NftTable, commands

_SUBSYSTEM = 10
_BEGIN, _END = 16, 17
_NEW_CHAIN, _DELETE_CHAIN, _NEW_RULE, _DELETE_RULES, _NEW_SET, _NEW_ELEMENTS, _DELETE_ELEMENTS = 3, 5, 6, 8, 9, 12, 14
# Without NLM_F_APPEND, a new rule comes first.
_FLAGS = dict.fromkeys((_NEW_CHAIN, _NEW_SET, _NEW_ELEMENTS), NLM_F_CREATE) | {_NEW_RULE: NLM_F_CREATE | NLM_F_APPEND}
_JUMP = 0xFFFFFFFD
_REGISTER = 1
_DNAT = 1
_UNNAMED = "__map%d"  # the kernel fills in a number
_UNNAMED_MAP = 0x1 | 0x2 | 0x8  # anonymous, constant, map
# Only `nft list` reads these: the types of keys and values, and that keys are in host order and values in network order.
_INTEGER, _ADDRESS = 4, 7
_BYTE_ORDERS = struct.pack("=BBIBBI", 0, 4, 1, 1, 4, 2)

type Message = tuple[int, bytes]  # the type, and the attributes that follow the name of the table


def transaction(changes: Iterable[bytes]) -> bytes:
    """Joins results of `difference` to one atomic change; empty if they are all empty."""
    messages = b"".join(changes)
    head = struct.pack(">BBH", socket.AF_UNSPEC, 0, _SUBSYSTEM)
    return messages and frame(_BEGIN, 0, 0, head) + messages + frame(_END, 0, 0, head)


def difference(old: NftTable, new: NftTable, map_id: int) -> bytes:
    """The messages that turn one table of the family `ip` into another.

    They may add one `Dnat`. `map_id` identifies its map of backends, and must be unique within the transaction."""
    head = struct.pack(">BBH", socket.AF_INET, 0, 0) + text(1, new.name)
    return b"".join(
        frame(_SUBSYSTEM << 8 | kind, _FLAGS.get(kind, 0), 0, head + attributes)
        for command in commands(old, new)
        for kind, attributes in _messages(command, map_id)
    )


def _messages(command: NftCommand, map_id: int) -> Iterator[Message]:
    match command:
        case ("add chain", chain, ""):
            yield _NEW_CHAIN, text(3, chain)
        case ("flush chain", chain, ""):
            yield _DELETE_RULES, text(2, chain)
        case ("delete chain", chain, ""):
            yield _DELETE_CHAIN, text(3, chain)
        case ("add rule", chain, Dnat(backends)):
            yield from _rule(chain, backends, map_id)
        case (action, name, Elements(pairs)):
            elements = _elements(_value(1, socket.inet_aton(key)) + _data(value) for key, value in pairs)
            yield _NEW_ELEMENTS if action == "add element" else _DELETE_ELEMENTS, text(2, name) + elements
        case _:
            raise NotImplementedError(command)


def _data(value: str) -> bytes:
    """The value of an element. Those of a set have none."""
    if value.startswith("jump "):
        return nested(2, nested(2, _number(1, _JUMP), text(2, value.removeprefix("jump "))))
    return _value(2, socket.inet_aton(value)) if value else b""


def _rule(chain: str, backends: tuple[str, ...], map_id: int) -> Iterator[Message]:
    yield from _map(map_id, backends)
    turn = _expression("numgen", _number(1, _REGISTER), _number(2, len(backends)), _number(3, 0))
    choice = _expression("lookup", text(1, _UNNAMED), _number(2, _REGISTER), _number(3, _REGISTER), _number(4, map_id))
    translation = _expression("nat", _number(1, _DNAT), _number(2, socket.AF_INET), _number(3, _REGISTER))
    yield _NEW_RULE, text(2, chain) + nested(4, turn, choice, translation)


def _map(map_id: int, backends: tuple[str, ...]) -> Iterator[Message]:
    name, size = text(2, _UNNAMED), nested(9, _number(1, len(backends)))
    types = _number(4, _INTEGER) + _number(5, 4) + _number(6, _ADDRESS) + _number(7, 4)
    yield _NEW_SET, name + _number(3, _UNNAMED_MAP) + types + size + _number(10, map_id) + attribute(13, _BYTE_ORDERS)
    pairs = [_value(1, struct.pack("=I", turn)) + _value(2, socket.inet_aton(one)) for turn, one in enumerate(backends)]
    for batch in batched(pairs, ELEMENTS_PER_COMMAND, strict=False):
        yield _NEW_ELEMENTS, name + _number(4, map_id) + _elements(batch)


def _elements(elements: Iterable[bytes]) -> bytes:
    return nested(3, *(nested(1, element) for element in elements))


def _expression(name: str, *attributes: bytes) -> bytes:
    return nested(1, text(1, name), nested(2, *attributes))


@lru_cache(maxsize=8192)
def _value(kind: int, data: bytes) -> bytes:
    return nested(kind, attribute(1, data))


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack(">I", value))
