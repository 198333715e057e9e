"""The scheduler assigns tasks to nodes, or explains why no node is suitable.

Pure functions of a snapshot; `step` is the entry point, and `volumes/` has the rules for tasks with volumes. It imports only
`orchestrator.store` and `swarm`.
"""

from orchestrator.scheduler.node_cache import NodeCache
from orchestrator.scheduler.step import step

__all__ = ["NodeCache", "step"]
