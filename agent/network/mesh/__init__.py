"""The mesh: WireGuard tunnels between all nodes, which carry the encrypted networks (docs/internals/mesh.md).

* `plane` applies views and reports the node's status. `plan` decides which peers each device has, and `steps`
  when a step of a rotation is finished.
* `namespace` sets up the network namespace in which the devices are; `keys` has their private keys.
* `devices` programs them through `kernel` or `userspace`, which implement `wireguard`.
* `direct` finds direct paths between nodes behind NAT, and `path_mtu` the size of packets that pass.
"""
