"""Computes each node's assignments (its *mirror*) and their changes. `tracker` is the entry point.

No I/O. It imports only `orchestrator.store` and `swarm`.
"""
