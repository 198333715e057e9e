"""The real managers, agents and `swarmctl` in one process. Start at `world`."""
