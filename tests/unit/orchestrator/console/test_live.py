"""Log lines reach the browser whole and in order, at the pace of the browser. A slow page says that it is slow."""

import asyncio
import json
from contextlib import aclosing

from orchestrator.console.live import MAX_LINES, LiveItem, line_events, page_events
from orchestrator.console.markup import Page, tag


async def test_a_long_log_needs_few_turns_of_a_thread_and_is_read_no_faster_than_it_is_sent() -> None:
    lines = [tag("li", str(number)) for number in range(3 * MAX_LINES + 1)]
    read, sent, turns = [], [], []

    def source():
        for line in lines:
            read.append(line)
            yield LiveItem(line)

    def in_thread(function, *arguments):
        turns.append(function)
        return asyncio.to_thread(function, *arguments)

    async with aclosing(line_events(source(), in_thread)) as events:
        async for event in events:
            sent += json.loads(event.removeprefix(b"data: ")).get("lines", [])
            assert len(read) - len(sent) <= MAX_LINES
    assert sent == lines
    assert len(turns) < 10


async def test_a_slow_page_says_so_while_it_is_read_and_in_the_pause_after_that() -> None:
    may_end = asyncio.Event()

    async def page() -> Page:
        await may_end.wait()
        return Page("Slow", ())

    async with aclosing(page_events(lambda: asyncio.sleep(0, 1), page, slow_after=0.01)) as events:

        async def received() -> dict:
            return json.loads((await anext(events)).removeprefix(b"data: "))

        assert [await received(), await received()] == [{"slow": True}] * 2
        may_end.set()
        assert await received() == {"notice": "", "regions": {}, "slow": True}
        assert await received() == {"slow": True}
