"""The archive of `swarmctl doctor --report`. `archive` gathers and writes it, and `fields` decides what may be in it."""
