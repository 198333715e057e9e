"""Gives the inputs of the previous release to two swarms, and compares the outcomes. See `tests/cluster/compatibility`."""
