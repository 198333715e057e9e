"""The managers' side of stacks: they check a release, store it and carry it out.

`submission` begins a release, and `progression` takes it to its outcome. They decide from a snapshot and return
transactions, so a new leader needs nothing from the old one. Only `calls` and `carrying` do I/O.
"""
