"""Computes each node's *mirror*: the tasks, networks and other objects that its agent must hold.

It also computes how the mirrors change when the store does. `tracker` is the entry point.

No I/O. It imports only `store`, `queries`, `identity` and `swarm`.
"""
