"""The managers' API. Every manager accepts all calls, and forwards them to the leader if necessary (`forwarding/`).

Begin with `services/calls.py`. `control` and `overview` are the gRPC services. `services/`, `nodes/` and `volumes/` have the
calls and decisions of their subjects; `generic` serves all other kinds. It may import every part of the manager except
`backups`, `dispatcher`, `prometheus` and `manager`.
"""
