"""The manager process: it wires the other packages together, and handles bootstrap, leadership, roles, autolock and recovery.

Begin with `process`, which lists the loops. This is the top layer. It may import every server package of `orchestrator`, and
none of them imports it.
"""
