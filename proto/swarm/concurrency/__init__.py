"""The parts of asyncio that both daemons share: cancellation, retries, task groups, timers and supervised loops."""
