"""A container's network namespace: its interfaces, routes and nftables rules.

It may import `host`, `dns` and `kernel`.
"""
