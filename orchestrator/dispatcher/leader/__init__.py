"""The part of the dispatcher that runs only on the leader: node states, task statuses, the watermark and leases.

`hub` does the I/O; the other modules decide. It may import the rest of the dispatcher except `relay`.
"""
