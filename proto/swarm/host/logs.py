"""The one place where our programs set up their log.

An entry is one line that begins with the time. Only the lines of a traceback follow it, and they are indented. So text from
users, containers and other hosts cannot look like an entry of its own.
"""

import logging
import os
import queue
import socket
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarm.text.escaping import one_line

FORMAT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"
INDENT = "    "
JOURNAL_SOCKET = "/run/systemd/journal/socket"
UNIT = "SWARM_SYSTEMD_UNIT"  # the variable in which `swarmd` names its unit, for itself and its children
WRITE_TIMEOUT = 0.5  # seconds that a daemon waits for its log file
MAX_WAITING = 1000  # entries; later ones are dropped
_PRIORITIES = ((logging.CRITICAL, b"2"), (logging.ERROR, b"3"), (logging.WARNING, b"4"), (logging.INFO, b"6"))


class OneLineFormatter(logging.Formatter):
    def __init__(self, layout: str = FORMAT) -> None:
        super().__init__(layout)

    def formatMessage(self, record: logging.LogRecord) -> str:
        return one_line(super().formatMessage(record))

    def formatException(self, ei: Any) -> str:
        return _indented(super().formatException(ei))

    def formatStack(self, stack_info: str) -> str:
        return _indented(stack_info)


def _indented(text: str) -> str:
    return "\n".join(INDENT + one_line(line) for line in text.split("\n"))


class JournalHandler(logging.Handler):
    """Sends entries to systemd's journal. If it does not take one at once, `fallback` gets it."""

    def __init__(self, name: str, unit: str, fallback: logging.Handler | None, path: str = JOURNAL_SOCKET) -> None:
        super().__init__()
        self.setFormatter(OneLineFormatter("%(name)s: %(message)s"))
        # `journalctl -u` finds this field also if the process is outside of the unit's cgroup.
        self._fields = {"SYSLOG_IDENTIFIER": name.encode(), "OBJECT_SYSTEMD_UNIT": unit.encode()}
        self._fallback, self._path = fallback, path

    def emit(self, record: logging.LogRecord) -> None:
        priority = next((number for level, number in _PRIORITIES if record.levelno >= level), b"7")
        try:
            message = self.format(record).encode(errors="backslashreplace")
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as journal:
                journal.sendto(journal_entry({"MESSAGE": message, "PRIORITY": priority, **self._fields}), self._path)
        except OSError:
            if self._fallback is not None:
                self._fallback.handle(record)
        except Exception:  # noqa: BLE001 – as in every handler, a bad entry must not fail its caller
            self.handleError(record)


class DeadlineHandler(logging.Handler):
    """Lets a thread pass the entries to `target`, so that a daemon keeps working while the disk of its log hangs.

    As long as the disk works, the caller waits for its entry. So a crash loses none."""

    def __init__(self, target: logging.Handler) -> None:
        super().__init__()
        self._target = target
        self._waiting: queue.SimpleQueue[tuple[logging.LogRecord, threading.Event]] = queue.SimpleQueue()
        self._written = threading.Event()  # of the last entry
        self._written.set()
        threading.Thread(target=self._write, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        if self._waiting.qsize() < MAX_WAITING:
            is_behind, self._written = not self._written.is_set(), threading.Event()
            self._waiting.put((record, self._written))
            self._written.wait(0 if is_behind else WRITE_TIMEOUT)

    def flush(self) -> None:
        self._written.wait(WRITE_TIMEOUT)

    def _write(self) -> None:
        while True:
            record, written = self._waiting.get()
            try:
                self._target.handle(record)
            except OSError:  # a rotated file cannot be opened again
                self.handleError(record)
            written.set()


def journal_entry(fields: Mapping[str, bytes]) -> bytes:
    """An entry in the journal's native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL)."""
    return b"".join(
        # A value with line breaks needs its length in front.
        name.encode() + (b"\n" + len(value).to_bytes(8, "little") if b"\n" in value else b"=") + value + b"\n"
        for name, value in fields.items()
    )


def set_up(level: str = "INFO", file: Path | None = None, *, name: str = "") -> None:
    """Sends the log of this process to `file`, which may be rotated, or else to standard error.

    Daemons give a `name`. Below a systemd unit their log also goes to the journal, with that identifier."""
    handler: logging.Handler
    if file is not None:
        from logging.handlers import WatchedFileHandler

        file.parent.mkdir(parents=True, exist_ok=True)
        handler = WatchedFileHandler(file)
    else:
        handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(OneLineFormatter())
    if name:
        handler = DeadlineHandler(handler)
    handlers: list[logging.Handler] = [handler]
    if name and (unit := os.environ.get(UNIT)):
        would_repeat = file is None and _is_journal(sys.stderr.fileno())
        handlers = (
            [JournalHandler(name, unit, handler)] if would_repeat else [handler, JournalHandler(name, unit, None)]
        )
    logging.basicConfig(level=level, handlers=handlers)
    logging.getLogger("grpc").setLevel(logging.WARNING)  # otherwise it logs a line for each call
    logging.getLogger("grpc._cython.cygrpc").addFilter(_is_no_late_response)


def _is_no_late_response(record: logging.LogRecord) -> bool:
    """A log filter that drops gRPC's errors about late responses.

    gRPC logs a traceback if a response is sent just as its call ends, for example at the deadline. That is no fault."""
    return not record.exc_info or type(record.exc_info[1]).__name__ != "ExecuteBatchError"


def _is_journal(descriptor: int) -> bool:
    """Whether systemd has connected the descriptor to the journal (systemd.exec(5))."""
    found = os.fstat(descriptor)
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"
