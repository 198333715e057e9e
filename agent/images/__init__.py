"""The images of a node, and the root filesystems of its containers.

`interface.ImageStore` is what the rest of the agent uses, and `store` implements it. `storage/` has the files on disk and
runs buildah, `build/` builds images, `registry/` talks to registries, `incoming/` pulls from them, and `peers/` gets images
from other nodes.
`keeping` keeps the swarm's own images, `failover` fetches those that a failover would need, and `removal` removes images.
`teams/` keeps the images of teams apart.

May import `agent.host`, and for the steps of builds `agent.runtime` and `agent.network`.
"""
