"""The scripted servers of the CLI's tests."""

from tests.unit.orchestrator.cli.conftest import _no_surroundings, script, serve, swarmctl  # noqa: F401
