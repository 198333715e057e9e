"""gRPC between our processes: channels, servers, limits and streams.

It may import the rest of `swarm` except `http`.
"""
