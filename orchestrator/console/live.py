"""Sends what changes on a page to the browser, as server-sent events. `static/page.js` applies them.

The server renders each page from the state, compares it with the last one and sends the elements that differ. So a page
looks the same when it is loaded and when it changes. There is no second copy of the rules in JavaScript.
"""

import asyncio
import json
import re
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from itertools import islice
from typing import Any, NamedTuple

from swarm.basics.errors import CertificateOutdated, NotFound, OutcomeUnknown, PermissionDenied, SwarmError, Unavailable

from orchestrator.console.markup import Markup, Page, prose, tag

POLL_INTERVAL = 0.5  # seconds
LOAD_FACTOR = 4  # waits this many times the duration of a read, which limits the load if the state keeps changing
REFRESH_INTERVAL = 15.0  # seconds after which a page is rendered again, to update the ages on it
# Seconds until a browser that has left is noticed. A caller gives up the search for managers earlier.
KEEPALIVE_INTERVAL = 15.0
SLOW_AFTER = 3.0  # seconds of reading after which a page says that it is slow; less than any timeout of the browser
BATCH_DELAY = 0.05  # seconds for which lines are collected into one event
MAX_LINES = 500  # log lines in one event
_KEEPALIVE = b": \n\n"


class LiveItem(NamedTuple):
    """A list item. A browser that lost its connection asks again from `position`."""

    html: Markup
    position: int = 0  # 0: that of the line before


_Lines = asyncio.Queue[LiveItem | SwarmError | None]  # the last item marks the end


def changes(before: Page | None, after: Page) -> dict[str, Any]:
    """The children of regions that are new or different, by region. `order` is there if children came, went or moved."""
    old = {} if before is None else before.regions()
    found: dict[str, Any] = {}
    for id_, region in after.regions().items():
        known = old[id_].children if id_ in old else {}
        change: dict[str, Any] = {
            "changed": {child: html for child, html in region.children.items() if known.get(child) != html}
        }
        if list(known) != list(region.children):
            change["order"] = list(region.children)
        if change["changed"] or "order" in change:
            found[id_] = change
    return found


async def page_events(
    state: Callable[[], Awaitable[object]],
    page: Callable[[], Awaitable[Page]],
    shown: Page | None = None,
    *,
    pause: float = POLL_INTERVAL,
    slow_after: float = SLOW_AFTER,
) -> AsyncGenerator[bytes]:
    """Yields the events that keep a page in the browser up to date.

    `state` returns another value after each change of the swarm. `page` makes the page, and `shown` is what the browser has
    already. While `page` takes long, and in the pause after that, the browser learns that the page is slow. It would take
    silence for the loss of the managers."""
    seen: object = None
    shown_at = 0.0
    while True:
        began, is_slow = time.monotonic(), False
        try:
            found = await state()
            if found == seen and began - shown_at < REFRESH_INTERVAL:
                yield _KEEPALIVE
            else:
                reading = asyncio.ensure_future(page())
                try:
                    while not (await asyncio.wait([reading], timeout=slow_after))[0]:
                        is_slow = True
                        yield _event({"slow": True})
                finally:
                    reading.cancel()
                made = reading.result()
                yield _event({"notice": "", "regions": changes(shown, made), **({"slow": True} if is_slow else {})})
                shown, seen, shown_at = made, found, began
        except NotFound, PermissionDenied:
            raise  # the user may have lost a right, which the next connection finds out
        except SwarmError as error:
            seen = None
            yield notice(error)
        took = time.monotonic() - began
        rest = max(pause, LOAD_FACTOR * took)
        while took >= slow_after and rest > slow_after:
            yield _event({"slow": True})
            await asyncio.sleep(slow_after)
            rest -= slow_after
        await asyncio.sleep(rest)


def reload() -> bytes:
    """Makes the browser load the page again."""
    return _event({"reload": True})


def notice(error: SwarmError) -> bytes:
    """Why a page shows no changes at the moment. The banner is plain text, so commands get quotation marks."""
    return _event({"notice": re.sub("`([^`]+)`", r"“\1”", str(error))})


async def line_events(source: Iterator[LiveItem], in_thread: Callable[..., Awaitable[Any]]) -> AsyncGenerator[bytes]:
    """Sends lines as they come, and together if there are many. `in_thread` runs a blocking function.

    Raises the error if the connection to the managers is lost."""
    lines: _Lines = asyncio.Queue()
    reading = asyncio.create_task(_read_into(lines, source, in_thread))
    try:
        yield _event({"repeats": True})
        while True:
            try:
                async with asyncio.timeout(KEEPALIVE_INTERVAL):
                    found = [await lines.get()]
            except TimeoutError:
                yield _event({"notice": ""})
                continue
            await asyncio.sleep(BATCH_DELAY)
            while not lines.empty():
                found.append(lines.get_nowait())
            for _ in found:
                lines.task_done()
            new = [line for line in found if isinstance(line, LiveItem)]
            position = max((line.position for line in new), default=0)
            yield _event({"lines": [line.html for line in new], "ended": found[-1] is None}, position)
            if isinstance(found[-1], SwarmError):
                raise found[-1]
            if found[-1] is None:
                return
    finally:
        reading.cancel()


async def _read_into(lines: _Lines, source: Iterator[LiveItem], in_thread: Callable[..., Awaitable[Any]]) -> None:
    """Reads in batches, because a turn of a thread for each line is slow. A line does not wait for its batch to fill."""
    loop = asyncio.get_running_loop()

    def read_batch() -> int:
        count = 0
        for line in islice(source, MAX_LINES):
            loop.call_soon_threadsafe(lines.put_nowait, line)
            count += 1
        return count

    end: SwarmError | None = None
    try:
        while await in_thread(read_batch) == MAX_LINES:
            await lines.join()  # a slow browser slows the reading
    except (Unavailable, OutcomeUnknown, CertificateOutdated) as error:
        end = error
    except SwarmError as error:
        lines.put_nowait(LiveItem(tag("li", prose(str(error)), class_="problem")))
    lines.put_nowait(end)


def _event(content: dict[str, Any], position: int = 0) -> bytes:
    identity = f"id: {position}\n" if position else ""
    return f"{identity}data: {json.dumps(content, ensure_ascii=False)}\n\n".encode()
