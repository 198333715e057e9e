"""The host's network namespace: bridges and tunnels, published ports, the firewall and forwarding.

Of the other directories it may import only `kernel`.
"""
