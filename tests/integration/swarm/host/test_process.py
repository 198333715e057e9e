"""A killed process ends, whatever has become of its output."""

import asyncio
import re
import signal

from swarm.host.process import kill_group, run, start_helper

from tests.support.waiting import TIMEOUT


async def test_a_process_is_reaped_although_nobody_reads_its_output() -> None:
    process = await start_helper("yes", stdout=asyncio.subprocess.PIPE, limit=1, start_new_session=True)
    async with asyncio.timeout(TIMEOUT):
        await process.stdout.read(1)
        await kill_group(process)
    assert process.returncode == -signal.SIGKILL


async def test_a_process_is_killed_when_it_complains() -> None:
    done = await run(["sh", "-c", "echo retrying >&2; sleep 1000"], check=False, kill_on=re.compile(b"retrying"))
    assert (done.exit_code, done.complaint) == (-signal.SIGKILL, "retrying")
