"""Takes the answers of all nodes in parts, and says meanwhile which nodes are missing."""

import shutil
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

from google.protobuf.message import Message
from swarm.text.escaping import visible

from orchestrator.cli.formatting import output
from orchestrator.client.caller import Caller
from orchestrator.wording import words


class PartialResponse(Protocol):
    @property
    def waiting_for(self) -> str: ...


def answers(
    managers: Caller[Any],
    whole: Callable[[Any], Any],
    in_parts: Callable[[Any], Any] | None,
    request: Message,
    timeout: float,
) -> Iterator[Any]:
    """The responses of the method `in_parts`. Without it, the one response of `whole`."""
    if in_parts is None:
        yield managers.call(whole, request, timeout=timeout)
    else:
        yield from with_waiting_line(managers.stream(in_parts, lambda: request, timeout=timeout, resume=False))


def with_waiting_line[PartT: PartialResponse](parts: Iterable[PartT]) -> Iterator[PartT]:
    """Between two parts, a terminal shows what the managers wait for. After Ctrl-C, a note says so."""
    waiting_for = ""
    try:
        with output.live_line() as show:
            for part in parts:
                show("")
                waiting_for = part.waiting_for
                yield part
                if waiting_for:
                    show(words.shorten(visible(f"Waiting for {waiting_for}"), shutil.get_terminal_size().columns - 1))
    except KeyboardInterrupt:
        if waiting_for:
            output.note(f"Interrupted while waiting for {waiting_for}.")
        raise
