"""Addresses, subnets, listening sockets and the mesh, as managers and agents both see them. Pure."""
