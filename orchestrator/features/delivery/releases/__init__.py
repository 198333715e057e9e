"""Stores the releases of stacks on the managers, and carries them out.

A release is a numbered state of a whole stack. It has *served* once all its tasks came up and outlived their monitor
period.

`beginning` adds a release, and `progression` takes it to its outcome. They decide from a snapshot and return
transactions, so a new leader needs nothing from the old one. Only `runner` does I/O. `stacks.states` has the states,
and `options` has what a caller asks of a release.
"""
