"""Calls about services and stacks. Begin with `calls`, which does the I/O.

`requests` and `orchestrator.core.services.changes` decide what to write.
It may import the rest of `api` except `control` and `overview`.
"""
