"""The allocator chooses addresses, virtual IPs, published ports, subnets and VNIs.

Pure functions of a snapshot; `step` is the entry point. It imports only `orchestrator.store` and `swarm`.
"""

from orchestrator.allocator.rotation import Rotation
from orchestrator.allocator.step import STEP, step, waits

__all__ = ["STEP", "Rotation", "step", "waits"]
