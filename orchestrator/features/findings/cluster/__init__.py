"""Findings about managers, nodes and the swarm as a whole. Begin with `managers` and `nodes`."""
