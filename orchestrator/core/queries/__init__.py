"""Read-only questions about a snapshot of the store that several parts of the manager ask: pods, routes, teams, names.

The functions are pure, and the store does not import them.
"""
