"""gRPC between our processes: channels, servers, limits, retries and streams.

It may import the rest of `swarm` except `http`.
"""
