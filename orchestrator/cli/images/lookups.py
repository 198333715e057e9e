"""Repeats a change while the managers refuse it because a registry does not answer."""

from collections.abc import Callable
from functools import cache

from swarm.basics.errors import RegistrySilent
from swarm.concurrency.retry import Backoff, retry_blocking

from orchestrator.cli.formatting import output

BACKOFF = Backoff(first=5.0, maximum=10.0, timeout=30.0)  # slow, because the registry may be limiting its rate


def retry_lookups[T](change: Callable[[], T], otherwise: str) -> T:
    """Repeats a change while a registry does not answer.

    Raises RegistrySilent when the time is up. `otherwise` tells the user how to do without the registry."""
    note_once = cache(lambda: output.note(f"A registry does not answer; retrying for up to {BACKOFF.timeout:g} s"))
    try:
        return retry_blocking(change, backoff=BACKOFF, on=(RegistrySilent,), report=lambda _: note_once())
    except RegistrySilent as error:
        raise RegistrySilent(f"{error}\nRepeat the command when the registry answers, or {otherwise}.") from error
