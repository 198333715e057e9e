"""Stores the releases of stacks on the managers, and carries them out.

A release is a numbered state of a whole stack. It has *served* once all its tasks came up and outlived their monitor
period.

The module `beginning` adds a release, and `progression` advances it until it succeeds or fails. Both compute transactions
from a snapshot of the store, so a new leader needs nothing from the old one. Only `runner` does I/O. `stacks.states`
describes the states of a release, and `options` defines the options of a deployment or rollback.
"""
