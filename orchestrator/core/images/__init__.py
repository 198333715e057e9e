"""The swarm's own images: those that exist in no registry, only on nodes.

* `catalog` looks them up, by name and by digest.
* `publishing` decides what a new or removed name changes.
* `holders` chooses the nodes that keep each image.
* `garbage` limits the old images and names that deployments leave.
* `tracker` decides where a node gets an image, also an outside one, and `tracker_rights` whether it may.

These decide on snapshots of the store, and do no I/O.
"""
