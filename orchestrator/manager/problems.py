"""Passes the manager's failed loops to its agent, which reports them to the leader as problems of the node."""

from pathlib import Path

from swarm.concurrency.supervision import Supervisor
from swarm.v1.types_pb2 import NodeDescription


async def publish_problems(supervisor: Supervisor, path: Path) -> None:
    """Keeps the file up to date until it is cancelled. It exists only while there are problems."""
    try:
        while True:
            if problems := supervisor.problems():
                temporary = path.with_suffix(".new")
                temporary.write_bytes(NodeDescription(problems=problems).SerializeToString())
                temporary.replace(path)
            else:
                path.unlink(missing_ok=True)
            await supervisor.changed.wait()
    finally:
        path.unlink(missing_ok=True)
