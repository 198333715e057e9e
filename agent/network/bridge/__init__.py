"""Bridge networks and published ports of standalone containers. `networks` is the entry point.

It may import `container`, `host`, `dns` and `kernel`.
"""
