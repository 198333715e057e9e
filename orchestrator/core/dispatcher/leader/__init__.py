"""The part of the dispatcher that runs only on the leader.

It writes the states of nodes and the statuses of tasks, grants leases, and tracks which changes all nodes have applied.

Begin with `hub`, which runs the loops and writes to the store. `leases` has a loop of its own, and `slow_nodes` probes agents.
The other modules make decisions and do no I/O. This package may import the rest of the dispatcher except `relay`.
"""
