"""Keeps an exception in our own code from stopping the work on other objects.

Several loops of a manager, such as the scheduler's, go over the same objects again and again. Each pass is a
*round*, and handles each object inside a `guard` block. An exception there is a *fault*: the round skips the object and
continues with the others. The next round must try it again. So a fault ends with the first round in which it does not recur,
for example after an update of the object.
"""

import logging
from types import TracebackType
from typing import Any, NamedTuple

from orchestrator.core.store.kinds import Kind

log = logging.getLogger(__name__)


class Fault(NamedTuple):
    """An unexpected exception that one step, such as the scheduler, raised for one object."""

    step: str  # for users, for example "the scheduler"
    kind: Kind[Any] | None  # None: the whole step failed
    id: str
    error: str  # only the exception's type, because its text may hold anything


class Faults:
    """Collects the unexpected exceptions that `guard` blocks catch in each pass of a loop.

    `found` has the faults of the last pass, and any thread may read it. If `raises` is set, `guard` catches nothing.
    """

    def __init__(self, *, raises: bool = False) -> None:
        self.found: tuple[Fault, ...] = ()
        self._raises = raises
        self._new: dict[Fault, None] = {}
        self._logged: set[tuple[str, str]] = set()  # one bug may hit thousands of objects in each round

    def fork(self) -> Faults:
        """A new `Faults` for one round that may run concurrently with others. All forks together log each bug once."""
        forked = Faults(raises=self._raises)
        forked._logged = self._logged
        return forked

    def guard(self, step: str, kind: Kind[Any] | None = None, id_: str = "") -> Guard:
        """A context manager that records an exception in its block as a fault.

        Nothing is undone, so the block must run all code that may raise before it changes state that other objects share."""
        return Guard(self, step, kind, id_)

    def record_fault(self, fault: Fault, error: Exception) -> bool:
        """Records a fault, and logs it if it is new. Returns False if the exception must be raised instead."""
        if self._raises:
            return False
        self._new[fault] = None
        if (fault.step, fault.error) not in self._logged:
            self._logged.add((fault.step, fault.error))
            what = f" on the {fault.kind.name} {fault.id}" if fault.kind else ""
            log.error("%s failed%s because of a bug, and will retry: %s", fault.step, what, error, exc_info=error)
        return True

    def end_round(self) -> None:
        """Replaces `found` with the faults of the pass that has just ended."""
        self.found, self._new = tuple(self._new), {}
        self._logged = {(fault.step, fault.error) for fault in self.found}


class Guard(NamedTuple):
    """The context manager that `Faults.guard` returns.

    It is not a generator, which would cost several times as much for each task."""

    faults: Faults
    step: str
    kind: Kind[Any] | None
    id: str

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, traceback: TracebackType | None) -> bool:
        if not isinstance(error, Exception):
            return False
        return self.faults.record_fault(Fault(self.step, self.kind, self.id, type(error).__name__), error)


STRICT = Faults(raises=True)  # the default: only a manager's own loops continue after an exception
