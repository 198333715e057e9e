"""The few facts about a node that Docker's API needs for most requests, in a file, so that they cost no call.

The agent publishes the file when it is asked for its state. It withdraws the file in the same step in which a fact changes,
so before it can confirm that change to anybody. It also holds a lock on the file, which ends with its process. So a locked
file is always true. A reader that finds none asks the agent.
"""

import fcntl
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from swarm.v1.node_pb2 import LocalState

SUMMARY_FILE = "node.summary"  # in the run directory: a LocalState


class NodeSummary(NamedTuple):
    """The fields of `LocalState` that change only with the membership, the role and the swarm's settings."""

    state: str
    node_id: str
    control_socket: str
    default_registry: str

    @classmethod
    def of(cls, state: LocalState) -> NodeSummary:
        return cls(state.state, state.node_id, state.control_socket, state.default_registry)


class SummaryFile:
    """The agent's side."""

    def __init__(self, run_directory: Path) -> None:
        self._path = run_directory / SUMMARY_FILE
        self._published: ExitStack | None = None

    def publish(self, summary: NodeSummary) -> None:
        """Writes the file, unless it is published already. If that fails, readers keep asking."""
        if self._published is not None:
            return
        temporary = self._path.with_suffix(".new")
        with suppress(OSError), ExitStack() as stack:
            file = stack.enter_context(temporary.open("wb"))
            file.write(LocalState(**summary._asdict()).SerializeToString())
            file.flush()
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            stack.callback(fcntl.flock, file, fcntl.LOCK_UN)  # a child that has just been forked shares the lock
            temporary.replace(self._path)
            self._published = stack.pop_all()

    def withdraw(self) -> None:
        """Call it when a fact changes, before the next `await`."""
        if self._published is not None:
            self._published.close()
            self._published = None


def read_summary(path: Path) -> NodeSummary | None:
    """The summary that a running agent has published in this file, or None."""
    with suppress(OSError), path.open("rb", buffering=0) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return NodeSummary.of(LocalState.FromString(file.read()))
    return None
