"""Findings about the network between nodes: closed ports, encryption and overlapping subnets. Begin with `paths`."""
