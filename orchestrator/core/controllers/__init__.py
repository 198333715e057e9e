"""The controllers create, replace and remove tasks. Each is a pure function from a snapshot to changes.

Begin with `loop`, which runs them on the leader, followed by the allocator and the scheduler. `services` controls one service,
and `slots` decides when a task is replaced. `modes/` has one module for each service mode, and `volumes/` decides about primary
nodes, copies and backups. The docstring of `orchestrator` lists the packages that this package may import.
"""

from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.controllers.loop import ControlLoop

__all__ = ["ControlCore", "ControlLoop"]
