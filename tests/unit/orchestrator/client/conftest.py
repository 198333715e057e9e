"""The fixtures for a scripted manager and node daemon."""

from tests.support.cli.scripted import no_surroundings, script, serve, swarmctl

__all__ = ["no_surroundings", "script", "serve", "swarmctl"]
