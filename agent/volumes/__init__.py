"""Manages a node's volumes, and the replicas that the node keeps of other nodes' volumes. Start reading at `store`.

These words have one meaning throughout the package:

* The *primary node* of a volume has the files that are in use. Other nodes may keep a *copy*, an asynchronous replica.
* A *round* brings the copies of a volume up to date. It consists of *passes*, and each pass is one run of rsync.
* A *capture* is a local directory with the files that a volume had at one instant.
* A *freeze* pauses the containers that use a volume, as `docker pause` does, so that a copy shows one instant.
* A *copy set* is the volumes of a stack on one node that are copied at one instant, and fail over together.
* The *users* of a volume are the containers that mount it.

May import `agent.host`, `agent.runtime` and `agent.session`. docs/guides/volumes.md describes the model.
"""
