"""Runs the swarm's managed plugins on this node. Start at `keeper`. `agent.volumes.plugins` talks to them."""
