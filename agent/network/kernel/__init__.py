"""Thin access to the kernel: namespaces, netlink, conntrack and nftables. It imports nothing else of the agent.

`iproute` and `listeners` use pyroute2. `netlink`, `rtnetlink`, `conntrack`, `tcp_sockets` and `nft_messages` serve
the hot paths.
"""
