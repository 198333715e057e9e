"""Reports on stderr if a daemon's event loop stalls, and shows what its tasks wait for.

The event loop sets a time stamp every second. If it is older than a threshold, a watchdog thread writes the
stacks of all threads, once per stall. Reading the stacks needs Python's global lock. So if a native call holds the
lock, the report comes when the call returns. (`faulthandler` needs no lock, but sometimes crashes a busy process.) A
process that was stopped with SIGSTOP may also be reported.

On SIGUSR1 a daemon writes what each of its tasks waits for. Unlike `python -m asyncio ps`, this follows gRPC's coroutines.
"""

import asyncio
import contextlib
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from typing import Any

from swarm.concurrency.timers import aligned
from swarm.host import durable

STALL_THRESHOLD = 5.0  # seconds; a manager that stalls for a whole election timeout is useless
_BEATS = 5  # time stamps within the threshold


class _Watchdog(threading.Thread):
    def __init__(self, threshold: float) -> None:
        super().__init__(name="watchdog", daemon=True)
        self._threshold, self.period = threshold, threshold / _BEATS
        self.last_beat = time.monotonic()
        self._stopped = threading.Event()

    def run(self) -> None:
        reported = 0.0  # time stamp of the stall that was reported last
        while not self._stopped.wait(max(self.period, self.last_beat + self._threshold - time.monotonic())):
            last_beat = self.last_beat
            if last_beat != reported and time.monotonic() - last_beat > self._threshold:
                reported = last_beat
                print(_stacks(self._threshold), file=sys.stderr, flush=True)  # noqa: T201

    def stop(self) -> None:
        self._stopped.set()
        self.join(self.period)  # with a timeout, because a full pipe can block the thread


@contextlib.contextmanager
def reported(loop: asyncio.AbstractEventLoop, threshold: float = STALL_THRESHOLD) -> Iterator[None]:
    """Watches `loop`, the running loop of the main thread, until the context ends."""
    watchdog = _Watchdog(threshold)
    timer: asyncio.TimerHandle

    def beat() -> None:
        nonlocal timer
        watchdog.last_beat = time.monotonic()
        timer = loop.call_later(aligned(watchdog.period), beat)

    beat()
    watchdog.start()
    loop.add_signal_handler(signal.SIGUSR1, lambda: print(waiting_tasks(loop), file=sys.stderr, flush=True))  # noqa: T201
    try:
        with durable.forbidden_on_this_thread():
            yield
    finally:
        loop.remove_signal_handler(signal.SIGUSR1)
        timer.cancel()
        watchdog.stop()


def _stacks(threshold: float) -> str:
    """The stacks of all threads but the calling one."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    lines = [f"The event loop stands still for more than {threshold:g} s.\n"]
    for ident, frame in sys._current_frames().items():
        if ident != threading.get_ident():
            lines += [f"Thread {names.get(ident, ident)} (most recent call last):\n", *traceback.format_stack(frame)]
    return "".join(lines)


def waiting_tasks(loop: asyncio.AbstractEventLoop) -> str:
    """One paragraph for each task of the loop: its name, and its call stack down to what it waits for."""
    tasks = sorted(asyncio.all_tasks(loop), key=lambda task: task.get_name())
    return "\n".join(["Tasks:", *(line for task in tasks for line in _calls(task))])


def _calls(task: asyncio.Task[Any]) -> Iterator[str]:
    asked = f", cancelled {task.cancelling()}×" if task.cancelling() else ""
    yield f"  {task.get_name()}{asked}"
    step: Any = task.get_coro()
    while step is not None:
        frame = getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None) or getattr(step, "ag_frame", None)
        if frame is not None:
            yield f"    {frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"
        elif hasattr(step, "__qualname__"):  # a coroutine from a compiled library
            yield f"    {step.__qualname__}"
        step = getattr(step, "cr_await", None) or getattr(step, "gi_yieldfrom", None) or getattr(step, "ag_await", None)
    waiter = getattr(task, "_fut_waiter", None)
    if waiter is not None:
        yield f"    {waiter!r:.300}"
