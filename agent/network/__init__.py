"""The data plane: connects containers to overlay and bridge networks.

Begin with `interface`, its contract, which `plane` implements. `view`, `layout`, `wiring` and `overlay_plan` are pure.
`drift` starts a repair after other programs changed the kernel. The directories are:

* `overlay`, `bridge`: the swarm's networks, and those of this host's standalone containers
* `container`, `host`: what is programmed in a container's namespace, and in the host's
* `mesh`: the WireGuard tunnels that carry encrypted networks
* `dns`: the resolver
* `firewall`: the rules in other programs' firewalls, and who reaches the cluster ports
* `kernel`: namespaces, netlink and nftables

Of the agent it may import only `agent.host`.
"""
