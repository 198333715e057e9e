"""Programs the swarm's overlay networks on this host, and probes their tunnels.

Begin with `plane`, which makes the bridges and VXLAN devices that `agent.network.overlay_plan` plans. `probes`, `echo` and
`tcp_echo` check the tunnels, and `traffic` finds the large services in use.

It may import the other directories of `agent.network`.
"""
