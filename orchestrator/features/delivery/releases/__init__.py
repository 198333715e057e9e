"""The managers' side of stacks: they store a release and carry it out.

`beginning` adds a release, and `progression` takes it to its outcome. They decide from a snapshot and return
transactions, so a new leader needs nothing from the old one. Only `carrying` does I/O. `stacks.states` has the states,
and `options` what a caller asks of a release.
"""
