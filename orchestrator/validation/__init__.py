"""Checks that the specs in requests are valid by themselves.

Each check raises InvalidArgument with one sentence. It names the field, what is wrong with it, and what would be right. Checks
that depend on the cluster's state, for example whether a name is taken, are in `orchestrator.api`. It imports only `swarm`.
"""
