"""Serves the confirmations of one user.

A browser drops the first response of a double click. So the answers to the last confirmations are kept, and a repeat gets the
same one. A repeat from another tab learns that it did nothing.
A console that lacks the answer finds the confirmation stale.
"""

import asyncio
import hashlib
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlencode

from swarm.http.messages import Request

from orchestrator.console.changes import confirmation
from orchestrator.console.changes.confirmation import REQUEST, TAB, Question, Stale
from orchestrator.console.changes.plan import HOST, Form, Report
from orchestrator.console.markup import Page
from orchestrator.console.pages.change import question_page, report_page, stale_page

MAX_FORM_BYTES = 2 << 20  # holds the largest secret, with each byte escaped
MAX_KEPT = 32
REPEATED = "You had confirmed this already, so nothing was done again. This is the result from then."


class _Kept(NamedTuple):
    answer: asyncio.Future[Any]
    tab: str  # that sent the confirmation first


class Answers:
    """Answers the forms of one user.

    `run` calls a function of `confirmation` in a thread, with the user's session and rights."""

    def __init__(self, run: Callable[[Callable[..., Any], Form], asyncio.Future[Any]]) -> None:
        self._run = run
        self._kept: dict[bytes, _Kept] = {}  # by the digest of the form; the oldest first

    async def to(self, request: Request) -> Page | str:
        """A page, or the address of one. Only a POST changes something. Raises SwarmError."""
        if request.method == "POST":
            body = await request.content(MAX_FORM_BYTES)
            return _shown(await self._confirmed(body, request.headers.get("host", "")))
        form = dict(request.query)
        return _shown(await self._run(confirmation.ask if form.get(REQUEST) else confirmation.address, form))

    async def _confirmed(self, body: bytes, host: str) -> Report | Stale | str:
        form = dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))
        tab = form.pop(TAB, "")
        key = hashlib.sha256(urlencode(sorted(form.items())).encode()).digest()
        kept = self._kept.get(key)
        if kept is None or (kept.answer.done() and (kept.answer.cancelled() or kept.answer.exception())):
            kept = self._kept[key] = _Kept(self._run(confirmation.confirm, {**form, HOST: host}), tab)
            if len(self._kept) > MAX_KEPT:
                del self._kept[next(iter(self._kept))]
        is_late, is_other_tab = kept.answer.done(), tab != kept.tab
        result: Report | Stale | str = await asyncio.shield(kept.answer)
        if isinstance(result, Report) and (is_late or is_other_tab):
            return result._replace(lines=[REPEATED, *result.lines])
        if isinstance(result, str) and is_other_tab:
            return Stale(["It was confirmed in another tab"], result)
        return result


def _shown(answer: Question | Report | Stale | str) -> Page | str:
    match answer:
        case Question():
            return question_page(answer)
        case Report():
            return report_page(answer)
        case Stale():
            return stale_page(answer)
    return answer
