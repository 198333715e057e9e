"""Forecasts how the loss, drain or removal of nodes would affect the swarm. This package does no I/O and changes no state.

`simulation` runs the real controllers on a snapshot, so the forecast has no rules of its own for placement or failover.
`services`, `volumes`, `images` and `domains` read the result, and `report` puts it together.
"""
