"""Programs the swarm's overlay networks on this host, and probes their tunnels.

It may import the other directories of `agent.network`.
"""
