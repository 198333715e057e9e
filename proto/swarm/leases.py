"""Leases limit how long a node may use a volume that can fail over to another node.

If a volume has a failover time, its primary node needs a lease. Each heartbeat of that node's agent requests one
(`Heartbeat.lease_request`). A manager grants it only after a linearizable read that began after the request arrived. The
read must show that the node is the primary and is not leaving. The lease lasts `LEASE` seconds from the moment when the agent
*sent* the request, by the agent's monotonic clock.

When the lease expires, the agent stops the containers that use the volume, within `STOPPING` seconds. Another node may become
the primary `TAKEOVER_DELAY` seconds after the managers committed that the old one is leaving.
"""

from __future__ import annotations

LEASE = 20.0  # seconds
CLOCK_ERROR = 0.1  # how much slower or faster one host's clock may run than another's
STOPPING = 5.0  # seconds in which the agent or its guard process stops the containers after the lease expired

TAKEOVER_DELAY = (LEASE + STOPPING) * (1 + CLOCK_ERROR)
