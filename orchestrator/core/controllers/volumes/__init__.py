"""Begins and carries out the moves of volumes, and times their failovers. Begin with `primaries`.

`core.volumes` has all other decisions about volumes."""
