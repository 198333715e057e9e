"""Parses signal names and numbers. Clients and managers check them with the same function that agents use.

The numbers are those of Linux, where containers run. The module `signal` has other ones on a client with macOS.
"""

import re

from swarm.basics.errors import InvalidArgument

_REAL_TIME = re.compile(r"(RTMIN\+|RTMAX-)([0-9]{1,2})")
_NAMES = (
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
)  # fmt: skip
_RTMIN, _RTMAX = 34, 64
_NUMBERS = {name: number for number, name in enumerate(_NAMES, 1)}
_NUMBERS |= {"IOT": 6, "CLD": 17, "POLL": 29, "RTMIN": _RTMIN, "RTMAX": _RTMAX}


def parse_signal(text: str) -> int:
    """ "SIGTERM", "TERM", "15", "SIGRTMIN+3", "SIGRTMAX-2" → number. Raises InvalidArgument for everything else."""
    name = text.strip().upper().removeprefix("SIG")
    number = _NUMBERS.get(name, 0)
    if re.fullmatch("[0-9]{1,2}", name):
        number = int(name)
    elif real_time := _REAL_TIME.fullmatch(name):
        offset = int(real_time[2])
        number = _RTMIN + offset if real_time[1] == "RTMIN+" else _RTMAX - offset
        if number < _RTMIN:
            number = 0
    if not 0 < number <= _RTMAX:
        raise InvalidArgument(f"{text!r} is not a signal; write a name as SIGTERM or a number from 1 to {_RTMAX}")
    return number
