"""Repeats a change while the managers refuse it because a registry does not answer."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from swarm.basics.errors import RegistrySilent

from orchestrator.cli.formatting import output

T = TypeVar("T")

RETRY_FOR = 30.0  # seconds
RETRY_DELAY = 5.0  # seconds; the registry may be limiting its rate


def retry_lookups(change: Callable[[], T], otherwise: str) -> T:
    """Raises RegistrySilent when the time is up. `otherwise` tells the user how to do without the registry."""
    deadline, is_noted = time.monotonic() + RETRY_FOR, False
    while True:
        try:
            return change()
        except RegistrySilent as error:
            left = deadline - time.monotonic()
            if left <= 0:
                raise RegistrySilent(
                    f"{error}\nRepeat the command when the registry answers, or {otherwise}."
                ) from error
        if not is_noted:
            output.note(f"A registry does not answer; retrying for up to {RETRY_FOR:g} s")
            is_noted = True
        time.sleep(min(RETRY_DELAY, left))
