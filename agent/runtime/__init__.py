"""Runs containers with conmon and crun or runc. It knows nothing of tasks, images or networks.

`interface` is its contract, `oci` implements it, and `spec` builds the OCI specification. It may import `agent.host` and
`agent.logs`.
"""
