"""The check that fails a cluster test if a daemon logged an error."""

import contextlib
import logging

from swarm.host.logs import OneLineFormatter

from tests.support import daemon_logs


def entry(name, text, error=None):
    raised = error and (type(error), error, error.__traceback__)
    return OneLineFormatter().format(logging.LogRecord(name, logging.ERROR, "", 0, text, (), raised)) + "\n"


def test_tracebacks_and_errors_of_asyncio_are_reported_once_also_after_the_log_is_gone():
    logs = {"m1": entry("agent", "the disk is full")}
    with daemon_logs.watching(lambda: logs):
        assert daemon_logs.new_errors() == []
        try:
            raise KeyError("web")
        except KeyError as error:
            logs["m1"] += entry("agent", "a loop failed", error) + entry("agent", "later")
        (found,) = daemon_logs.new_errors()
        assert found.startswith("m1: ") and found.endswith("KeyError: 'web'")
        logs["m1"] += entry("asyncio", "Task was destroyed but it is pending!")
    logs.clear()
    (found,) = daemon_logs.new_errors()
    assert found.endswith("it is pending!")
    assert daemon_logs.new_errors() == []


def test_an_error_of_a_shared_lab_waits_for_a_test_that_uses_this_lab():
    logs = {"m1": entry("asyncio", "Task was destroyed but it is pending!")}
    with contextlib.ExitStack() as shared:
        with daemon_logs.owned_by("shared_lab"):
            shared.enter_context(daemon_logs.watching(lambda: logs))
        assert daemon_logs.new_errors(["own_lab"]) == []
        assert len(daemon_logs.new_errors(["lab", "shared_lab"])) == 1
        logs["m2"] = logs["m1"]
    (late,) = daemon_logs.new_errors(["own_lab"])
    assert "shared_lab" in late, "no later test uses the lab, and the error must not get lost"
