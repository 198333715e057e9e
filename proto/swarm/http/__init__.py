"""Our one HTTP `server` (on h11: metrics, the dashboard, Docker's API) and our one HTTP `client` (on httpcore).

It may import the rest of `swarm`.
"""
