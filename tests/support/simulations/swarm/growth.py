"""Measures every collection that a daemon keeps, without knowing any of them."""

import asyncio
from collections import Counter, deque
from collections.abc import Mapping

from google.protobuf.message import Message

from orchestrator.core.store import kinds
from tests.support.simulations.swarm.machines.system import PRODUCT

COLLECTIONS = (list, tuple, set, frozenset, deque, dict)


def sizes(world):
    """The number of members, by the class and attribute that holds them. Stored objects count with their repeated fields."""
    found, seen = Counter(), set()
    daemons = [each for host in world.hosts.values() for each in (host.member, host.manager) if each]
    waiting = deque((type(each).__name__, each) for each in daemons)
    while waiting:
        holder, value = waiting.popleft()
        if id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, COLLECTIONS):
            if getattr(value, "maxlen", None) is None:
                found[holder] += len(value)
                waiting.extend((holder, each) for each in (value.values() if isinstance(value, Mapping) else value))
        elif _is_of_product(value):
            waiting.extend((f"{type(value).__name__}.{name}", each) for name, each in _attributes(value))
    for kind in kinds.KINDS.values():
        for stored in world.snapshot.table(kind):
            found.update(_repeated_fields(stored))
    found["asyncio tasks"] = len(asyncio.all_tasks())
    found["files"] = sum(1 for host in world.hosts.values() for _ in host.options.state.parent.rglob("*"))
    return found


def _is_of_product(value):
    """Also an instance of the simulation's subclasses, but none of its stand-ins."""
    return not isinstance(value, Message) and any(each.__module__.startswith(PRODUCT) for each in type(value).__mro__)


def _attributes(instance):
    slots = (name for each in type(instance).__mro__ for name in getattr(each, "__slots__", ()))
    return [*getattr(instance, "__dict__", {}).items(), *((name, getattr(instance, name, None)) for name in slots)]


def _repeated_fields(message):
    found = Counter()
    for field, value in message.ListFields():
        if field.is_repeated:
            found[field.full_name] += len(value)
        elif isinstance(value, Message):
            found.update(_repeated_fields(value))
    return found
