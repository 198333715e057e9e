"""Computes each node's *assignments*: the tasks, networks and other objects that its agent must hold.

It also computes how the assignments change when the store does. `tracker` is the entry point. No I/O.
"""
