"""What a build reports while it runs."""

import asyncio

import pytest

from agent.images.build.progress import TRANSFER_INTERVAL, BuildReporter


@pytest.mark.virtual_time
async def test_a_slow_transfer_shows_its_bytes_from_time_to_time() -> None:
    progress = BuildReporter()

    async def transfer() -> None:
        with progress.step("load") as report:
            for megabytes in range(1, 6):
                await asyncio.sleep(0.6 * TRANSFER_INTERVAL)
                await report.transferring(megabytes * 10**6, 5 * 10**6)

    assert [message.step.output async for message in progress.follow(transfer()) if message.step.output] == [
        b"transferring context: 2.0MB of 5.0MB (40%)\n",
        b"transferring context: 4.0MB of 5.0MB (80%)\n",
    ]
