"""The processes of all hosts, on one event loop with a virtual clock.

A process is a name, `HOST/PROGRAM.NUMBER`, which each task inherits from the one that created it. A blocking program such as
`swarmctl` gets a thread, but that runs only while the loop waits for it. So the order of all steps follows from the seed.
"""

import asyncio
import contextvars
import itertools
import threading
from collections import defaultdict
from contextlib import contextmanager

from tests.support.virtual_time import PROCESS, VirtualLoop

EPOCH = 1_800_000_000.0  # the wall clock is this far ahead of the monotonic one
TURN = 1e-6  # seconds for each turn of the loop; code may rely on a clock that moves


def host_of(process):
    return process.partition("/")[0]


class Task(asyncio.Task):
    """A hash by address would give a set of tasks another order in each run."""

    def __init__(self, serial, coroutine, **options):
        self._serial = serial
        super().__init__(coroutine, **options)

    def __hash__(self):
        return self._serial


class OrderedSet(dict):
    """For the same reason."""

    def add(self, member):
        self[member] = None

    def discard(self, member):
        self.pop(member, None)


class Processes(VirtualLoop):
    def __init__(self):
        self._turns, self._process_numbers, self._serials = 0, itertools.count(1), itertools.count(1)
        self._tasks = defaultdict(dict)  # by process; a dict keeps their order
        self._killed = set()
        self.clock_errors = defaultdict(float)  # seconds by which the wall clock of each host is ahead
        super().__init__()

    def time(self):
        return super().time() + self._turns * TURN

    monotonic = time

    def wall(self):
        return self.time() + EPOCH

    def host_wall(self):
        """What the clock of the current process's host shows."""
        process = getattr(threading.current_thread(), "process", None) or PROCESS.get()
        return self.wall() + self.clock_errors[host_of(process)]

    def _run_once(self):
        self._turns += 1
        super()._run_once()

    def add_signal_handler(self, number, callback, *arguments):
        """Simulated processes get no signals."""

    def create_task(self, coroutine, *, context=None, **options):
        task = Task(next(self._serials), coroutine, loop=self, context=context, **options)
        tasks = self._tasks[PROCESS.get() if context is None else context.get(PROCESS, "")]
        tasks[task] = None
        task.add_done_callback(tasks.pop)
        return task

    def new_process(self, host, program):
        return f"{host}/{program}.{next(self._process_numbers)}"

    def start_anew(self, process, coroutine):
        """Starts a task that inherits no context variables, as in another process."""
        return contextvars.Context().run(self.start, process, coroutine)

    def is_killed(self, process):
        return process in self._killed

    def tasks_of(self, process):
        return list(self._tasks[process])

    def kill(self, process):
        """Its clean-up still runs, but reaches neither the network nor the log."""
        self._killed.add(process)
        for task in self.tasks_of(process):
            task.cancel()

    async def reap(self, process):
        """Kills the process, and waits until it has no tasks."""
        self.kill(process)
        while tasks := self.tasks_of(process):
            await asyncio.wait(tasks, timeout=0.1)
            self.kill(process)
        del self._tasks[process]

    async def reap_all(self):
        processes = [each for each in self._tasks if each]
        for process in processes:
            self.kill(process)
        for process in processes:
            await self.reap(process)


class Killed(BaseException):
    """Ends a blocking program."""


class BlockingProgram(threading.Thread):
    """Runs `main`, which calls `block` for each wait."""

    def __init__(self, main):
        super().__init__(daemon=True)
        self._main = main
        self._may_run, self._has_paused = threading.Semaphore(0), threading.Semaphore(0)
        self._awaited = self._result = self._error = None
        self._is_killed = False
        self._alarm_at = self._alarm_error = None

    async def finished(self):
        """Returns the result of `main`. If this is cancelled, the program is killed."""
        self.process = PROCESS.get()
        self.start()
        try:
            while awaited := self._resume():
                try:
                    async with asyncio.timeout_at(self._alarm_at) as alarm:
                        self._result, self._error = await awaited(), None
                except Exception as error:  # noqa: BLE001 – `block` raises it in the program
                    self._error = self._alarm_error if alarm.expired() else error
        except asyncio.CancelledError:
            self._is_killed = True
            self._resume()
            raise
        return self._outcome()

    def run(self):
        self._may_run.acquire()
        try:
            self._result, self._error = self._main(), None
        except (Exception, Killed) as error:  # noqa: BLE001 – `finished` raises it
            self._error = error
        finally:
            self._awaited = None
            self._has_paused.release()

    def block(self, awaited):
        if not self._is_killed:
            self._awaited = awaited
            self._has_paused.release()
            self._may_run.acquire()
        if self._is_killed:
            raise Killed
        return self._outcome()

    @contextmanager
    def alarm(self, at, error):
        """As a signal's handler would, it raises the error in a wait that lasts until that time."""
        self._alarm_at, self._alarm_error = at, error
        try:
            yield
        finally:
            self._alarm_at = None

    def _resume(self):
        """Lets the program run. Returns what it waits for next, or None after its end."""
        self._may_run.release()
        self._has_paused.acquire()
        return self._awaited

    def _outcome(self):
        if self._error is not None:
            raise self._error
        return self._result


def block(function, *arguments):
    """For a `BlockingProgram`: waits while the loop runs this coroutine function, and returns its result."""
    return threading.current_thread().block(lambda: function(*arguments))
