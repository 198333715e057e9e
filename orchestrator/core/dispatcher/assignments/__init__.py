"""Computes each node's assignments (its *mirror*) and their changes. `tracker` is the entry point.

No I/O. It imports only `store`, `queries`, `identity` and `swarm`.
"""
