"""The mesh: WireGuard tunnels between all nodes, which carry the encrypted networks.

docs/internals/networking.md#the-mesh has a picture.

* `plane` applies views and reports the node's status. `plan` decides which peers each device has, and `steps`
  when a step of a rotation is finished.
* `namespace` sets up the network namespace in which the devices are; `keys` has their private keys.
* `devices` programs them through `kernel` or `userspace`, which implement `wireguard`.
* `direct` finds direct paths between nodes behind NAT, and `path_mtu` the size of packets that pass.

Only calls to and from nodes behind NAT use the mesh. Control traffic has TLS already, and must work while WireGuard does
not.

A node behind NAT has its address in the mesh as its address. So every call to a node, such as `exec`, logs or a copy,
reaches it without code of its own. Only its calls to managers bypass the mesh, because it gets its peers' keys from them.
"""
