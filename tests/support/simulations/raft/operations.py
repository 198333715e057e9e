"""Draws operations for `rounds` from a seed, runs them, and leaves out what a violation does not need.

python -m tests.support.simulations.raft.operations [--first SEED] [--seeds COUNT] [--shorten]
"""

import random
import time
from collections import Counter
from collections.abc import Sequence
from typing import Annotated

import typer

from tests.support.simulations.raft.hosts import Violation
from tests.support.simulations.raft.rounds import Operation, Rounds, Size
from tests.support.simulations.raft.world import small_scale

_SIZES: tuple[Size, ...] = ((3, 1), (3, 1), (3, 2), (4, 0), (4, 1), (5, 0))
_TRIES = 3  # seeds with which a shorter list is tried


def draw(seed: int) -> tuple[Size, list[Operation]]:
    """The number of managers and of workers, and what happens to them."""
    rng = random.Random(seed)
    size = rng.choice(_SIZES)
    names = [f"m{number}" for number in range(sum(size))]
    wanted, rooms = set(names[: size[0]]), dict.fromkeys(names, "")
    operations: list[Operation] = []
    for _ in range(rng.randint(4, 10)):
        kind = rng.choice(("role",) * 9 + ("cable",) * 6 + ("kill", "lead", "hang", "write"))
        name = rng.choice(names)
        wait = rng.choice((3, 20, 60, 60, 100))
        if kind == "role":
            kind = "demote" if name in wanted else "promote"
            if kind == "demote" and len(wanted) <= 2:
                continue
            (wanted.discard if kind == "demote" else wanted.add)(name)
        elif kind == "cable":
            kind = rng.choice(("unplug", "unplug", "room b")) if not rooms[name] else "plug in"
            rooms[name] = "" if kind == "plug in" else kind
        operations.append((kind, name, wait))
        unplugged = [other for other in names if rooms[other] == "unplug"]
        if kind == "promote" and not rooms[name] and unplugged and rng.random() < 0.4:
            # A manager that has just started over is alone with those that have been away.
            operations[-1] = (kind, name, rng.randint(5, 40))
            rooms.update(dict.fromkeys([name, *unplugged], "room b"))
            operations.append(("room b", "+".join([name, *unplugged]), wait))
    return size, operations


def run(seed: int, size: Size, operations: Sequence[Operation]) -> Counter[str]:
    """What the run met. Raises Violation."""
    with small_scale():
        world = Rounds(seed, *size)
        world.begin()
        for operation in operations:
            world.perform(operation)
        world.conclude()
    return world.counts


def violation(seed: int, size: Size, operations: Sequence[Operation]) -> str:
    """The broken promise, or "" if every promise was kept."""
    try:
        run(seed, size, operations)
    except Violation as found:
        return str(found)
    return ""


def _kind(found: str) -> str:
    return " ".join(found.partition(" s: ")[2].split()[:3])


def shortest(seed: int, size: Size, operations: list[Operation], found: str) -> list[Operation]:
    """Leaves out operations as long as one of a few seeds still finds the same kind of violation."""

    def fails(candidate: list[Operation]) -> bool:
        return any(_kind(violation(seed + 100_000 * n, size, candidate)) == _kind(found) for n in range(_TRIES))

    changed = True
    while changed:
        changed = False
        for position in range(len(operations) - 1, -1, -1):
            candidate = operations[:position] + operations[position + 1 :]
            if fails(candidate):
                operations, changed = candidate, True
    return operations


def main(
    first: Annotated[int, typer.Option(min=0, help="the first seed")] = 0,
    seeds: Annotated[int, typer.Option(min=1, help="how many")] = 1000,
    shorten: Annotated[bool, typer.Option(help="leave out what the violation does not need")] = False,
) -> None:
    """Runs drawn operations until a promise is broken."""
    met: Counter[str] = Counter()
    begun = time.monotonic()
    for seed in range(first, first + seeds):
        size, operations = draw(seed)
        try:
            met.update(run(seed, size, operations))
        except Violation as found:
            print(found)
            print(size, shortest(seed, size, operations, str(found)) if shorten else operations)
            raise typer.Exit(1) from None
    print(f"{seeds} seeds kept every promise, in {time.monotonic() - begun:.0f} s; met: {dict(sorted(met.items()))}")


if __name__ == "__main__":
    typer.run(main)
