"""`swarmctl user` and `swarmctl provider`."""
