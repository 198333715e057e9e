"""Turns the form on the page of logs into a request to the managers, and writes the lines into a file."""

import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from swarm.basics.clock import rfc3339_fixed, timestamp
from swarm.basics.errors import InvalidArgument, NotFound, SwarmError
from swarm.rules.log_lines import Line
from swarm.rules.long_lines import stream_of, whole_lines
from swarm.v1 import control_pb2 as control

from orchestrator.client.objects import resumed_logs
from orchestrator.client.stacks.current import of_stack
from orchestrator.console.reading import read_summary, read_task

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session

FIELDS = ("of", "stack", "q", "regex", "last", "from", "to")
# The values of `last`, each with its label and its seconds. All but the first include removed tasks.
RANGES = {
    "": ("Latest", 0), "15m": ("Last 15 minutes", 900), "1h": ("Last hour", 3600), "24h": ("Last 24 hours", 86400),
    "7d": ("Last 7 days", 7 * 86400), "all": ("All, with removed tasks", 0), "times": ("From and To", 0),
}  # fmt: skip
TAIL = 200  # lines of each task that the page shows at first
MAX_TAIL = 1000  # the same for a search or a time range
FILE_BATCH = 256 << 10  # bytes
_INSIDE_CHARACTER = re.compile(rb"\A[\x80-\xbf]{1,3}")


def log_request(query: Mapping[str, str], now: float) -> control.ServiceLogsRequest:
    """Asks for all lines that the form describes. Raises InvalidArgument."""
    last, text = range_of(query), query.get("q", "")
    if last not in RANGES:
        raise InvalidArgument(f"{last[:40]!r} is not a time range; choose one from the list")
    request = control.ServiceLogsRequest(tail=-1, ended=True)
    if stack := query.get("stack"):
        request.filters.append(of_stack(stack))
    else:
        request.reference = query.get("of", "")
    request.grep = text if query.get("regex") or not text else f"(?i){re.escape(text)}"
    _, seconds = RANGES[last]
    since, until = now - seconds if seconds else time_in(query, "from"), time_in(query, "to")
    if since:
        request.since.CopyFrom(timestamp(since))
    if until:
        request.until.CopyFrom(timestamp(until))
    if until and until < since:
        raise InvalidArgument("the time range ends before it begins; choose a To that is later than From")
    request.archived = bool(last)
    return request


def range_of(query: Mapping[str, str]) -> str:
    """The time range that a search asks for. From and To replace the range that was chosen from the list."""
    return "times" if query.get("from") or query.get("to") else query.get("last", "")


def time_in(query: Mapping[str, str], name: str) -> float:
    """The time in a parameter of the query. 0 if it is missing. Addresses have UTC; `log.js` converts."""
    text = query.get(name)
    if not text:
        return 0.0
    with suppress(ValueError, OverflowError):
        found = datetime.fromisoformat(text)
        if 1970 < found.year < 2200:
            return found.replace(tzinfo=found.tzinfo or UTC).timestamp()
    raise InvalidArgument(f"{name} {text[:40]!r} is not a time between 1971 and 2199; write it as 2026-01-31T12:00")


def tail_of(request: control.ServiceLogsRequest) -> int:
    return MAX_TAIL if request.grep or request.archived else TAIL


def subject_of(managers: Caller[ControlStub], reference: str) -> tuple[str, str]:
    """The name of the service or task, and that of its service. The latter is empty if only logs may be left."""
    with suppress(NotFound):
        name = read_summary(managers, reference).service.spec.name
        return name, name
    with suppress(NotFound):
        task, names = read_task(managers, reference)
        return names.task, task.service_name
    return reference, ""


def check_request(session: Session, request: control.ServiceLogsRequest) -> None:
    """Tries a request for logs, so that its error is raised while a page can still show it."""
    trial = control.ServiceLogsRequest()
    trial.CopyFrom(request)
    trial.tail = 0
    next(resumed_logs(session.control(), trial), None)


def file_name(query: Mapping[str, str], now: float) -> str:
    subject = re.sub(r"[^A-Za-z0-9_.-]", "_", query.get("stack") or query.get("of", ""))[:100]
    return f"{subject}-{datetime.fromtimestamp(now, UTC):%Y%m%dT%H%M%SZ}.log"


async def log_file(
    connect: Callable[[], Session], request: control.ServiceLogsRequest, in_thread: Callable[..., Awaitable[Any]]
) -> AsyncGenerator[bytes]:
    """Yields a log as a file, like `service logs --timestamps`. If it cannot be finished, its last line says so."""
    try:
        with closing(connect()) as session:
            lines = _from_first_character(whole_lines(resumed_logs(session.control(), request)))
            while part := await in_thread(_next_part, lines):
                yield part
    except SwarmError as error:
        yield f"Error: this file is incomplete: {error}\n".encode()


def _from_first_character(lines: Iterator[Line]) -> Iterator[Line]:
    """Replaces a broken character at the start of each stream.

    Rotation or the time range may have taken the start of a stream's first line, and with it a part of a character."""
    begun = set()
    for line in lines:
        is_first = stream_of(line) not in begun
        begun.add(stream_of(line))
        yield line._replace(text=_INSIDE_CHARACTER.sub("…".encode(), line.text)) if is_first else line


def _next_part(lines: Iterator[Line]) -> bytes:
    part = bytearray()
    while len(part) < FILE_BATCH and (line := next(lines, None)) is not None:
        part += _file_line(line)
    return bytes(part)


def _file_line(line: Line) -> bytes:
    at, source, text = line
    if source.notice:
        return f"Note: {source.notice}\n".encode()
    label = f"{source.task_name}.{source.task_id[:12]}@{source.node_name}"
    return f"{rfc3339_fixed(*divmod(at, 10**9))} {label} | ".encode() + text + b"\n"
