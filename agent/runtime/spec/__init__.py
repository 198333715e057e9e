"""Builds a container's OCI specification: `document`, with `users`, the `seccomp` filter and host `access`.

Of the agent it may import only the types of `agent.runtime.interface`.
"""
