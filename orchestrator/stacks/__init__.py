"""Stacks: reads Compose files (`compose`) into a `model.Stack`, and plans its deployment or removal (`plan`).

Everything here is pure: it makes no calls, prints nothing, and reads files only through functions that the caller passes.
It may import `swarm` and `orchestrator.docker`, so both the CLI and the managers can use it.
"""
