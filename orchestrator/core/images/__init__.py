"""The swarm's own images: those that exist in no registry, only on nodes.

* `catalog` looks them up, by name and by digest.
* `publishing` decides what a new or removed name changes.
* `holders` chooses the nodes that keep each image, its *holders*.
* `garbage` limits the old images and names that deployments leave behind.
* `tracker` decides where a node gets an image, even one of a registry. `tracker_rights` decides whether it may get it.
* `tags` follows the tags of a stack's images in their registries.
* `trust` decides whether an image is signed as its trust rule demands.

These modules decide on snapshots of the store, and do no I/O.
"""
