"""Real members of the replicated log, for its unit tests. `simulations.raft` runs them under faults."""
