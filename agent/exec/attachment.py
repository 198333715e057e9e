"""Follows a container for `swarmctl attach`: `attachment PID LOG EXIT_CODE`.

It prints the container's new output, forwards signals to the container's first process, and exits with the container's
exit code. It does not forward SIGHUP, which only means that the client has gone.

It reads the log instead of the monitor's socket, because a slow reader of that socket blocks the container.
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host import linux

from agent.host import processes
from agent.logs import reading

# The agent removes the container, and the exit code with it, soon after it exits. So we poll often.
EXIT_CODE_POLLS = 5000
EXIT_CODE_POLL_PERIOD = 0.002  # seconds
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)


async def follow(pid: int, log: Path, exit_code: Path) -> int:
    """Prints the container's output until it exits. Returns its exit code."""
    ended = asyncio.Event()
    with processes.Handle(pid, linux.pidfd_open(pid)) as container:
        for number in _SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, container.send, number)
        waiting = asyncio.create_task(_until_recorded(container, exit_code, ended))
        async for lines in reading.read(log, tail=0, follow=True, exited=ended):
            for line in lines:
                os.write(2 if line.stream == "stderr" else 1, line.line + b"\n")
        return await waiting


async def _until_recorded(container: processes.Handle, exit_code: Path, ended: asyncio.Event) -> int:
    """Returns the exit code when the monitor has recorded it. The monitor writes all output first."""
    await container.exited()
    try:
        for _ in range(EXIT_CODE_POLLS):
            if exit_code.exists() and (text := exit_code.read_text().strip()):
                return int(text) & 0xFF
            await asyncio.sleep(EXIT_CODE_POLL_PERIOD)
        return 128 + signal.SIGKILL
    finally:
        ended.set()


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(follow(int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]))))
    except SwarmError as error:
        sys.exit(f"Error: {error}")
