"""Loads what nearly every command needs, for the process that `commands` forks. No test imports this module.

All else stays lazy, as it is for users. So a command fails here too if it relies on an import that it never makes."""

from importlib import import_module

from orchestrator.cli.startup.imports import make_lazy

make_lazy()
for name in ("orchestrator.cli.main", "orchestrator.client.session", "swarm.v1.control_pb2_grpc", "grpc._channel"):
    import_module(name)
