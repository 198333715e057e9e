"""The swarm's own images: those that exist in no registry, only on nodes.

* `catalog` looks them up, by name and by digest.
* `publishing` gives an image a name, or removes one.
* `holders` chooses the nodes that keep each image, its *holders*.
* `garbage` limits the old images and names that deployments leave behind.
* `tracker` decides from which node or registry a node fetches an image. It also handles images that come from a registry.
* `tracker_rights` decides which images a node may fetch from other nodes.
* `tags` follows the tags of a stack's images in their registries.
* `trust` decides whether an image is signed as its trust rule demands.

These modules decide on snapshots of the store, and do no I/O.
"""
