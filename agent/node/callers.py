"""Decides which managers may call the agent.

Callers of the agent port can build images and read logs. The agent does not have the cluster's store, so it gets the list
of managers from its session. `node.json` keeps that list over restarts. The certificate of a removed or demoted manager
can be valid for months, so the certificate alone is not enough.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.identity.peers import Peer, Role


def is_unknown_manager(peer: Peer, managers: Collection[str]) -> bool:
    """True if `peer` must be refused. `managers` are the manager ids from the last session. Before the first session
    the list is empty, and no manager needs to call this node yet."""
    return peer.role is Role.MANAGER and peer.name not in managers
