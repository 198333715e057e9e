"""Questions about a snapshot that several parts of the manager ask: pods, routes, teams, names. Pure.

The store knows nothing of them. They import only the store and `swarm`.
"""
