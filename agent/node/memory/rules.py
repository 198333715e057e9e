"""How much memory a host's containers may use, and how short of memory it is. Pure."""

from swarm.rules.memory_reserve import reserve_of

MIB = 1 << 20
_STEPS = (512 * MIB, 256 * MIB, 128 * MIB)  # of free memory; they are few, because each change is a write to Raft
_HYSTERESIS = 1.25
WORST_SHORTAGE = len(_STEPS)
PLENTY = int(_STEPS[0] * _HYSTERESIS)  # free bytes from which no rule needs the exact figure


def limit_of(host_bytes: int) -> int:
    """The memory limit of all containers together. It is a multiple of every page size, so the kernel does not round it."""
    return (host_bytes - reserve_of(host_bytes)) // MIB * MIB


def may_limit(limit_bytes: int, used_bytes: int) -> bool:
    """Whether the limit can begin without a kill. The containers need some room to grow, and for the files that they read."""
    return used_bytes + min(_STEPS[-1], limit_bytes // 8) <= limit_bytes


def shortage(free_bytes: int, before: int) -> int:
    """How short of memory the host is, as in `NodeDescription.memory_shortage`.

    A step is left only well above the point where it began."""
    return sum(free_bytes < step * (_HYSTERESIS if number < before else 1) for number, step in enumerate(_STEPS))
