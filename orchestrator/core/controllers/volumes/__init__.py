"""Carries out the moves and failovers of volumes, which stop tasks. `core.volumes` has all other decisions about volumes."""
