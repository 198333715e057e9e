"""Programs the swarm's overlay networks on this host, and probes their tunnels.

Begin with `plane`, which programs the bridges and VXLAN devices that `agent.network.overlay_plan` plans. The devices are made
in `agent.network.host.devices`, and the calls of pyroute2 are in `agent.network.kernel.iproute`. `probes`, `echo` and
`tcp_echo` check the tunnels, and `traffic` finds the large services in use.

It may import the other directories of `agent.network`.
"""
