"""Describes which nodes have a volume, and its size. Pure."""

from swarm.basics.clock import seconds_of
from swarm.v1 import control_pb2 as control

from orchestrator.wording import words


def places_of(volume: control.VolumeSummary, now: float) -> list[str]:
    """The nodes that have the volume. First those with its current contents, then the copies and the others, with their age."""
    names = [node.node_name for node in volume.nodes]
    used = [node for node in volume.nodes if node.tasks]
    ordered = sorted(volume.nodes, key=lambda node: not _is_current(node, volume))
    lost = [(name, "missing") for name in volume.missing_nodes]
    lost += [(name, "down") for name in volume.down_nodes if name not in names]
    if volume.home.removed.hostname:
        lost.append((volume.home.removed.hostname, "removed"))
    copies = [(copy.node_name, f"copy, {words.ago(now - seconds_of(copy.contents_at))}") for copy in volume.copies]
    spare = [(copy.node_name, "unused copy" if copy.superseded else "old copy") for copy in volume.unused_copies]
    lacks_primary = volume.home.node_id not in ("", *(node.node_id for node in volume.nodes))
    has_both = any(name in names for name, _ in copies + spare)
    is_marked = lost or lacks_primary or has_both or len(used) < len(names) > 1
    shown = [(node.node_name, _use(node, volume, now) if is_marked else "") for node in ordered]
    first = sum(_is_current(node, volume) for node in ordered)  # narrow terminals cut off the end
    order = [*shown[:first], *copies, *lost, *shown[first:]] if first else [*lost, *copies, *shown]
    remarks: dict[str, list[str]] = {}  # a node may have both a copy and older contents
    for name, remark in order + spare:
        remarks.setdefault(name, []).extend([remark] if remark else [])
    return [f"{name} ({'; '.join(found)})" if found else name for name, found in remarks.items()]


def size_of(volume: control.VolumeSummary, measured: control.VolumeSummary, unknown: str) -> str:
    """The size of the current files, and beside it the space of other contents: `20MB (+18MB older)`.

    `measured` is the volume with its sizes, and may be from before a move. `unknown` stands for a size that it lacks."""
    sizes = {node.node_name: node.size_bytes for node in measured.nodes if node.HasField("size_bytes")}
    current = [node.node_name for node in volume.nodes if _is_current(node, volume)]
    if not current and not volume.home.node_id:  # each node has files of its own
        current = [node.node_name for node in volume.nodes if not node.leftover]
    is_known = sizes.keys() >= set(current) and bool(current or not volume.nodes)
    size = words.size(sum(sizes[name] for name in current)) if is_known else unknown
    other = sum(sizes.get(node.node_name, 0) for node in volume.nodes if node.node_name not in current)
    other += sum(copy.size_bytes for copy in measured.unused_copies)
    are_older = volume.home.node_id and not volume.home.conflict
    return f"{size} (+{words.size(other)} {'older' if are_older else 'elsewhere'})" if other else size


def _is_current(node: control.VolumeOnNode, volume: control.VolumeSummary) -> bool:
    return bool(node.tasks) or node.node_id == volume.home.node_id


def _use(node: control.VolumeOnNode, volume: control.VolumeSummary, now: float) -> str:
    if _is_current(node, volume):
        return "in conflict" if volume.home.conflict else "in use" if node.tasks else "current"
    return f"used {words.ago(now - seconds_of(node.used_at))}" if node.HasField("used_at") else ""
