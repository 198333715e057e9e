"""Leases limit how long a node may use a volume that can fail over, or run the task of a singleton.

Each heartbeat of that node's agent requests its leases (`Heartbeat.lease_request`). A manager grants one only after a
linearizable read that began after the request arrived. The read must show that the node is the holder, and that the lease
was not revoked. The lease lasts `LEASE` seconds from the moment when the agent *sent* the request, by its monotonic clock.

When a lease expires, the agent kills the containers that need it, within `STOPPING` seconds. Another node may take over
`TAKEOVER_DELAY` seconds after the managers committed the revocation, or as soon as the holder reports that it has stopped.

A volume's lease is revoked by `VolumeHome.leaving_since` without `keeps_lease`, and a task's lease by `Task.lease`.
In a planned stop, both are renewed during the grace period.
"""

LEASE = 20.0  # seconds
CLOCK_ERROR = 0.1  # how much slower or faster one host's clock may run than another's
STOPPING = 5.0  # seconds in which the agent or its guard process stops the containers after the lease expired

TAKEOVER_DELAY = (LEASE + STOPPING) * (1 + CLOCK_ERROR)
