"""Volumes that Docker's volume plugins provide. Start at `mounts`. `agent.plugins` runs the managed plugins."""
