"""The allocator chooses addresses, virtual IPs, published ports, subnets and VNIs.

Its functions read a snapshot of the swarm's state and return changes, without I/O. Begin with `step`. This package imports
only `store`, `queries` and `swarm`.
"""

from orchestrator.core.allocator.rotation import Rotation
from orchestrator.core.allocator.step import STEP, lacks_port_or_virtual_ip, step

__all__ = ["STEP", "Rotation", "lacks_port_or_virtual_ip", "step"]
