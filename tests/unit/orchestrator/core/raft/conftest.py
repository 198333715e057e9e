from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.support.raft.members import Lab


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    made = Lab(tmp_path)
    async with AsyncExitStack() as stack:

        async def stop() -> None:
            for manager in made.managers:
                await manager.stop()

        stack.push_async_callback(stop)
        yield made
