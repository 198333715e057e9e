"""The messages of a running build, on their way to its client."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncGenerator, Coroutine, Iterator
from typing import Any

from swarm.basics.errors import DeadlineExceeded
from swarm.concurrency.cancellation import stopped
from swarm.v1.builds_pb2 import BuildOutput, StepProgress

MAX_WAITING = 32  # pieces of output that the client has not read
TRANSFER_INTERVAL = 2.0  # seconds between two lines about a transfer
READ_TIMEOUT = 600.0  # seconds; other builds may wait for a step whose client has stopped reading


class BuildReporter:
    """Queues the progress of a build for its client.

    Output waits for the client. Changes of state never wait, so that a cancelled step can report its end."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[tuple[BuildOutput, bool] | None] = asyncio.Queue()
        self._room = asyncio.Semaphore(MAX_WAITING)
        self._numbers = itertools.count(1)

    async def follow(self, build: Coroutine[Any, Any, None]) -> AsyncGenerator[BuildOutput]:
        """Runs `build`, yields its messages and raises its error. Closing cancels it and waits for its clean-up."""
        task = asyncio.create_task(build)
        task.add_done_callback(lambda _: self._queue.put_nowait(None))
        try:
            while item := await self._queue.get():
                message, counted = item
                if counted:
                    self._room.release()
                yield message
            await task
        finally:
            await stopped(task)

    def report(self, message: BuildOutput) -> None:
        self._queue.put_nowait((message, False))

    async def send(self, message: BuildOutput) -> None:
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                await self._room.acquire()
        except TimeoutError:
            raise DeadlineExceeded(f"the client has not read the build's output for {READ_TIMEOUT:g} s") from None
        self._queue.put_nowait((message, True))

    def warn(self, text: str) -> None:
        self.report(BuildOutput(warning=printable(text)))

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[StepReport]:
        """Reports the start of the block, and how it ends."""
        report = StepReport(self, next(self._numbers))
        self.report(BuildOutput(step=StepProgress(number=report.number, title=printable(title))))
        end = StepProgress(number=report.number, state=StepProgress.STATE_CANCELLED)
        try:
            yield report
            end.state = StepProgress.STATE_CACHED if report.cached else StepProgress.STATE_DONE
        except Exception as error:
            end.state, end.error = StepProgress.STATE_FAILED, printable(str(error))
            raise
        finally:
            self.report(BuildOutput(step=end))


class StepReport:
    def __init__(self, progress: BuildReporter, number: int) -> None:
        self._progress = progress
        self.number = number
        self.cached = False
        self._shown_at = asyncio.get_running_loop().time()

    async def write(self, output: bytes, *, stderr: bool = False) -> None:
        await self._progress.send(BuildOutput(step=StepProgress(number=self.number, output=output, stderr=stderr)))

    async def status(self, line: str) -> None:
        await self.write(f"{printable(line)}\n".encode())

    async def transferring(self, received: int, expected: int) -> None:
        """Shows how many bytes of a context have arrived, if that takes a while."""
        now = asyncio.get_running_loop().time()
        if now - self._shown_at >= TRANSFER_INTERVAL and received < expected:
            self._shown_at, share = now, 100 * received // expected
            await self.status(f"transferring context: {received / 1e6:.1f}MB of {expected / 1e6:.1f}MB ({share}%)")


def printable(text: str) -> str:
    """Replaces the bytes that are not UTF-8. A Dockerfile or a file name may have them, but a message may not."""
    return text.encode(errors="replace").decode()
