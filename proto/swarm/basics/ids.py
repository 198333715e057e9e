"""Object ids: 128 random bits as 25 characters of base 36, like the ids of Docker Swarm.

The random generator is passed in, so that a simulation draws the same ids from the same seed.
"""

import os
import random
from collections.abc import Callable

ID_LENGTH = 25
SHORT_ID_LENGTH = 12  # as lists show it
_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = [first + second for first in _ALPHABET for second in _ALPHABET]
_STOCK = 256  # ids

type IdSource = Callable[[], str]


def format_id(number: int) -> str:
    """Writes 128 bits as 25 characters; 36**25 > 2**128."""
    pairs = []
    for _ in range(ID_LENGTH // 2):
        number, pair = divmod(number, len(_PAIRS))
        pairs.append(_PAIRS[pair])
    return _ALPHABET[number] + "".join(reversed(pairs))


def is_id(text: str) -> bool:
    """Whether `text` has the form of an id."""
    return len(text) == ID_LENGTH and set(text) <= set(_ALPHABET)


def container_id(identity: str) -> str:
    """A container's id as 64 hexadecimal digits, which Docker's clients expect of every container.

    `identity` may be the id of a task."""
    return f"{int(identity, 36):032x}" * 2 if is_id(identity) else identity


def id_source(rng: random.Random | None = None) -> IdSource:
    """Returns a function that draws a new id at each call. Without `rng` it uses the system's random generator."""
    generator = rng if rng is not None else random.SystemRandom()
    return lambda: format_id(generator.getrandbits(128))


def stocked_id_source() -> IdSource:
    """Like `id_source()`, for a process that needs thousands of ids and never forks.

    It asks the system for many at once. Each such call releases the GIL, and other threads then hold it for a while."""
    stock: list[int] = []

    def draw() -> str:
        if not stock:
            data = os.urandom(16 * _STOCK)
            stock.extend(int.from_bytes(data[first : first + 16]) for first in range(0, len(data), 16))
        return format_id(stock.pop())

    return draw
