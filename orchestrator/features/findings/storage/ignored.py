"""Reports files that a node has under a volume's name, but that the managers ignore because they did not put them there."""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import quorum_of
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, Volume

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name, reported_volume_names
from orchestrator.core.volumes.contents import contents_reported_by, trusted_nodes_reporting_volume, untrusted_node_ids
from orchestrator.core.volumes.members import cluster_members_of
from orchestrator.core.volumes.primary_nodes import is_primary_lost, services_using_volume
from orchestrator.features.findings.finding import NOTE, finding
from orchestrator.features.findings.storage.remedies import MAY_REPLICATE


def ignored_contents_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a note for each volume of which a node has files that the managers did not put there.

    Only volumes that a service uses are reported. Others may just share a name with a standalone container's volume."""
    for name in sorted({name for node in snapshot.nodes for name in reported_volume_names(node)}):
        ignored = (snapshot.nodes[id_] for id_ in untrusted_node_ids(snapshot, name))
        nodes = [node for node in ignored if _may_have_unique_files(snapshot, node, name)]
        if nodes and (
            service := next(
                services_using_volume(snapshot, volume := stored_volume_or_placeholder(snapshot, name)), None
            )
        ):
            shown, first = some_of(sorted(map(node_name, nodes))), min(nodes, key=node_name)
            use = _commands_to_use_files_of_node(snapshot, volume, first)
            discard = f"to discard them: {swarmctl('volume rm --node {} {}', node_reference(snapshot, first), name)}"
            guess = f"Note that {MAY_REPLICATE}" if cluster_members_of(snapshot, service.spec) else ""
            advice = (
                f"use them only if you trust their source. {guess}To replace the current contents with them: {use}; "
            )
            yield finding(
                "volume",
                name,
                "contents-ignored",
                f"has files on {shown} that the swarm ignores, because the managers did not put them there",
                discard if quorum_of(service.spec) else advice + discard,
                severity=NOTE,
            )


def _may_have_unique_files(snapshot: Snapshot, node: Node, name: str) -> bool:
    """Whether the node may have files that the volume in use lacks.

    False if the node's files are only a replica of that volume. But even a replica may have such files if the volume has no
    primary node, has lost that node, or has conflicting versions."""
    volume = stored_volume_or_placeholder(snapshot, name)
    is_in_order = bool(volume.home.node_id) and not volume.home.conflict and not is_primary_lost(snapshot, volume)
    return not all(
        each.is_empty or (is_in_order and not each.is_own and each.contents.volume_id == volume.id)
        for each in contents_reported_by(node, name)
    )


def _commands_to_use_files_of_node(snapshot: Snapshot, volume: Volume, node: Node) -> str:
    """The commands that replace the volume's files with those on `node`.

    Usually these pipe a backup from `node` into a restore. If the volume is not on a ready node, or has conflicting versions,
    the command is `volume promote`: the tasks then move to `node`, and use its files."""
    name, there = volume.spec.name, node_reference(snapshot, node)
    holders = [each for each in trusted_nodes_reporting_volume(snapshot, name) if volume.home.node_id in ("", each.id)]
    ready = [node_reference(snapshot, each) for each in holders if each.status.state == NODE_STATE_READY]
    if ready and not volume.home.conflict:
        restore = swarmctl("volume restore --restart --node {} {}", ready[0] if len(ready) == 1 else "NODE", name)
        return f"`{swarmctl('volume backup --node {} {}', there, name)} | {restore}`, and then discard them"
    return f"`{swarmctl('volume promote --node {} {}', there, name)}`"
