"""Checks whether a history of reads and writes is linearizable. This is the search of Wing and Gong, with Lowe's memory
of visited states.

Each key is an independent register, so each key's history is checked separately. Every write has a unique value. A swap
writes only if the register holds the expected value, which its caller has read before.

A write or swap with an unknown outcome may have happened at any time after its call, or never. If no read returned its
value, it is left out. This is safe, because leaving it out never makes an explanation impossible. If a read returned
its value, it must have happened before that read returned.
"""

from collections import defaultdict
from dataclasses import dataclass, replace

FOREVER = float("inf")


@dataclass
class Operation:
    """One call, from the client's point of view."""

    key: str
    kind: str  # "read", "write" or "swap"
    value: str | None  # the written or read value; None: the register was empty
    called: float
    returned: float = FOREVER
    known: bool = True  # False: the write's outcome is unknown
    expected: str | None = None  # the value that a swap replaces


def violations(history: list[Operation]) -> list[str]:
    """One sentence for each key whose history is not linearizable."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    return [
        f"key {key}: no order of its {len(operations)} operations explains what was read"
        for key, operations in sorted(by_key.items())
        if not _explained(_prepared(operations))
    ]


def _prepared(operations: list[Operation]) -> list[Operation]:
    seen: dict[str | None, float] = {}
    for operation in operations:
        if operation.kind == "read":
            seen[operation.value] = min(seen.get(operation.value, FOREVER), operation.returned)
    prepared = []
    for operation in operations:
        if operation.known:
            prepared.append(operation)
        elif operation.value in seen:
            prepared.append(replace(operation, returned=seen[operation.value], known=True))
    return sorted(prepared, key=lambda operation: operation.called)


def _explained(operations: list[Operation]) -> bool:
    """Depth-first search for a valid order. The next operation can be any that was called before the earliest return
    of the others."""
    everything = (1 << len(operations)) - 1
    visited: set[tuple[int, str | None]] = set()
    stack: list[tuple[int, str | None]] = [(0, None)]
    while stack:
        done, value = stack.pop()
        if done == everything:
            return True
        if (done, value) in visited:
            continue
        visited.add((done, value))
        earliest = FOREVER
        candidates = []
        first = (~done & (done + 1)).bit_length() - 1  # the first operation that is not done yet
        for position in range(first, len(operations)):
            operation = operations[position]
            if done >> position & 1:
                continue
            if operation.called > earliest:
                break
            candidates.append(position)
            earliest = min(earliest, operation.returned)
        for position in reversed(candidates):
            operation = operations[position]
            if operation.called > earliest:
                continue
            if operation.kind == "write" or (operation.kind == "swap" and operation.expected == value):
                stack.append((done | 1 << position, operation.value))
            elif operation.kind == "read" and operation.value == value:
                stack.append((done | 1 << position, value))
    return not operations
