"""Sets the OOM score adjustments of our processes (`oom_score_adj` in proc(5)).

If memory runs out, the kernel kills the process with the highest sum of its adjustment and its share of the memory, in
thousandths. Children inherit the adjustment. That suits the daemons that `swarmd` starts, but no other child.
"""

from contextlib import suppress
from pathlib import Path

DAEMON = -999  # the last to be killed; with -1000, a leak of ours would freeze the host
ORDINARY = 0
FIRST = 1000


def own_score() -> int:
    """This process's OOM score adjustment, or ORDINARY on a system without scores."""
    try:
        return int(Path("/proc/self/oom_score_adj").read_text())
    except OSError:
        return ORDINARY


def set_score(pid: int, score: int) -> None:
    """Sets the OOM score adjustment of a process.

    Does nothing if the process has exited, or if the host forbids it: lowering a score needs CAP_SYS_RESOURCE."""
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(score))


def unprotect(pid: int) -> None:
    """Takes the protection of a daemon from its new child."""
    if own_score() < ORDINARY:
        set_score(pid, ORDINARY)


def with_score(score: int) -> tuple[str, ...]:
    """The words before a command that give it this score before it can fork. The score is never below our own."""
    own = own_score()
    return ("choom", "-n", str(max(score, own)), "--") if score or own else ()
