"""Gets images from other nodes.

`peers.Peers` is what the store uses. `acquisition` follows the leader's advice until the image is here, `tracker` calls the
leader, `receiving` fetches from one peer, and `documents` checks what a digest names. `agent.services.image_peers` sends.

A layer travels file by file: `sending` reads it, `earlier` finds the files that the receiver has, `assembly` verifies them
all, and `storage.tree` creates them.

May import `storage` and `registry`, but not `build`.

Peers do not send images of the default registry: its operator put it near the nodes, and decides there who may pull.

A registry's refusal stops a transfer from a peer, and its silence does not. Otherwise either a wrong password would work
wherever another service has the image, or an outage would stop tasks. During an outage, a service can thus get a private
image without valid credentials. Its creator could as well place it on a node that stores the image.
`agent.images.teams` has stricter rules for the services of teams.
"""
