"""A burst of gRPC's events does not stall a process whose loop turns slowly."""

import subprocess
import sys

BURST = """
import asyncio, sys, time, grpc
from swarm.rpc import loop

async def main():
    async with grpc.aio.insecure_channel("unix:" + sys.argv[1]) as channel:
        calls = [channel.unary_unary("/no/Such")(b"") for _ in range(1000)]
        for turn in range(150):
            if not all(call.done() for call in calls):
                time.sleep(0.03)
                await asyncio.sleep(0)
        print(sum(call.done() for call in calls))

loop.run(main())
"""


def test_a_burst_of_events_takes_few_turns(tmp_path):
    """With asyncio's own loop, only 279 calls ended in the first 200 turns."""
    command = [sys.executable, "-c", BURST, "none"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=120) == "1000\n"
