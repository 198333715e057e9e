"""What our programs write to their logs: untrusted text never looks like an entry."""

import io
import logging
import socket
import threading

import pytest
from grpc._cython import cygrpc
from swarm.host import logs

from tests.support.waiting import eventually

FORGED = "2026-01-01 00:00:00,000 INFO    orchestrator.api.nodes.inside: ann: exec_start in task t1 on node b"


@pytest.fixture
def written(monkeypatch, caplog):
    """A log that was set up as in our programs, with what it wrote. `caplog` keeps earlier tests out of it."""
    root, stream = logging.getLogger(), io.StringIO()
    level = root.level
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr("sys.stderr", stream)
    logs.set_up()
    yield stream
    root.setLevel(level)


def test_text_with_line_breaks_stays_one_entry(written) -> None:
    logging.getLogger("some.module").info("%s: no such command", f"ls\n{FORGED}\r\x1b[2K\u2028\u202e")
    (line,) = written.getvalue().splitlines()
    assert line.endswith(rf"some.module: ls\n{FORGED}\r\x1b[2K\u2028\u202e: no such command")


def test_tracebacks_are_indented(written) -> None:
    try:
        raise ValueError(f"what the host said:\n{FORGED}\rmore")
    except ValueError:
        logging.getLogger("some.module").exception("a call failed", stack_info=True)
    first, *others = written.getvalue().splitlines()
    assert first.endswith("ERROR   some.module: a call failed")
    assert f"    {FORGED}\\rmore" in others
    assert all(line.startswith("    ") for line in others)


@pytest.mark.parametrize(("error", "is_logged"), [(cygrpc.ExecuteBatchError, False), (cygrpc.UsageError, True)])
def test_a_response_that_comes_too_late_for_its_call_leaves_no_traceback(written, error, is_logged) -> None:
    cygrpc._LOGGER.error("raised by a servicer method", exc_info=error("failed"))
    assert bool(written.getvalue()) == is_logged


def test_the_journal_gets_identifier_and_priority_and_the_fallback_what_it_does_not_take(tmp_path) -> None:
    path, rest, logger = str(tmp_path / "journal"), io.StringIO(), logging.Logger("some.module")
    logger.addHandler(logs.JournalHandler("swarm-manager", "swarmd.service", logging.StreamHandler(rest), path))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(path)
        logger.warning("a\nPRIORITY=0")
        assert journal.recv(4096).decode().splitlines() == [
            r"MESSAGE=some.module: a\nPRIORITY=0",
            "PRIORITY=4",
            "SYSLOG_IDENTIFIER=swarm-manager",
            "OBJECT_SYSTEMD_UNIT=swarmd.service",
        ]
    logger.info("the journal is gone")
    assert rest.getvalue() == "the journal is gone\n"


def test_a_daemon_continues_while_the_disk_of_its_log_hangs(monkeypatch) -> None:
    monkeypatch.setattr(logs, "WRITE_TIMEOUT", 0.01)
    thawed, file, logger = threading.Event(), io.StringIO(), logging.Logger("some.module")
    target = logging.StreamHandler(file)
    target.addFilter(lambda _: thawed.wait())
    logger.addHandler(logs.DeadlineHandler(target))
    for number in range(3):
        logger.warning("%d", number)
    thawed.set()
    eventually(lambda: file.getvalue() == "0\n1\n2\n")
