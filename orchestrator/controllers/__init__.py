"""The controllers create, replace and remove tasks. Each is a pure function from a snapshot to changes.

`ControlLoop` runs them on the leader, followed by the allocator and the scheduler. `modes/` has one module for each service
mode, and `volumes/` decides about primary nodes, copies and backups. May import `store`, `allocator` and `scheduler`.
"""

from orchestrator.controllers.core import ControlCore
from orchestrator.controllers.loop import ControlLoop

__all__ = ["ControlCore", "ControlLoop"]
