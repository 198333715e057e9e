"""gRPC between our processes: channels, servers, limits, retries, cancellation and streams.

It may import the rest of `swarm` except `http`.
"""
