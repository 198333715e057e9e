"""The endpoints that only a node's API has: its containers, images, builds, networks, volumes and events.

They call `swarmd`. They may import `swarm/` for overlay networks and the swarm's events, and `buildkit/`.
"""
