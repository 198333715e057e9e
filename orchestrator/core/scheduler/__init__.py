"""The scheduler assigns tasks to nodes, or explains why no node is suitable.

These are pure functions of a snapshot. Begin with `step`: it asks `queries.node_filters` which nodes can run a task, and
`spread` which of them is best. `core.volumes` has the rules for tasks with volumes.
"""

from orchestrator.core.scheduler.node_cache import NodeCache
from orchestrator.core.scheduler.step import step

__all__ = ["NodeCache", "step"]
