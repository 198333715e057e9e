"""Gets images from other nodes.

`peers.Peers` is what the store uses. `acquisition` follows the leader's advice until the image is here, `tracker` calls the
leader, `receiving` fetches from one peer, and `documents` checks what a digest names. `agent.services.image_peers` sends.

May import `storage` and `registry`, but not `build`.
"""
