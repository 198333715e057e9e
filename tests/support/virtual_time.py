"""An event loop with a virtual clock, which jumps to the next timer when nothing can run.

So `asyncio.sleep` takes no time, and returns only after all other tasks have come as far as they can. Work for threads runs
at once, in the loop. Sockets and child processes need a real loop.

A unit test gets this loop with `@pytest.mark.virtual_time`. A simulation can run several processes on it, and starve each
of CPU for a while.
"""

import asyncio
import contextvars
import selectors

PROCESS = contextvars.ContextVar("process", default="")


class _Jumping(selectors.SelectSelector):
    def __init__(self, idle):
        super().__init__()
        self._idle = idle

    def register(self, fileobj, events, data=None):
        assert not self.get_map(), "sockets and pipes need real time"  # the first one is the loop's own
        return super().register(fileobj, events, data)

    def select(self, timeout=None):
        if timeout != 0:
            self._idle(timeout)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """Also a `Clock`."""

    def __init__(self):
        self._now = 1000.0
        self._stalled = {}  # process → until when
        super().__init__(_Jumping(self.idle))

    def time(self):
        return self._now

    wall = monotonic = time

    def idle(self, timeout):
        """Nothing can run, and the next timer is due in `timeout` seconds. None if there is no timer."""
        assert timeout is not None, "everything waits for ever"
        self._now += timeout

    def start(self, process, coroutine):
        context = contextvars.copy_context()
        context.run(PROCESS.set, process)
        return self.create_task(coroutine, context=context)

    def stall(self, process, seconds):
        self._stalled[process] = self.time() + seconds

    def call_soon(self, callback, *arguments, context=None):
        until = self._stalled.get(context.get(PROCESS) if context is not None else PROCESS.get(), 0.0)
        if until > self.time():
            return self.call_at(until, callback, *arguments, context=context)
        return super().call_soon(callback, *arguments, context=context)

    call_soon_threadsafe = call_soon

    def run_in_executor(self, executor, function, *arguments):
        done = self.create_future()
        try:
            done.set_result(function(*arguments))
        except Exception as error:  # noqa: BLE001 – the caller gets it, as from a thread
            done.set_exception(error)
        return done
