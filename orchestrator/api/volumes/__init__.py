"""Checks and decisions about volumes, and the calls that ask the nodes for theirs (`on_nodes`).

The rules for placing volumes come from `core.volumes` and `controllers.volumes`. It does not import `api.services`.
"""
