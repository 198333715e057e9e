"""Finds the volume plugins that a task needs, and the state of each plugin on the nodes."""

from swarm.specs.storage.volumes import driver_name, plugin_of
from swarm.v1.plugins_pb2 import Plugin, PluginOnNode
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, TaskSpec, VolumeDriver

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.tables import node_name


def volume_plugins_of(snapshot: Snapshot, task: TaskSpec) -> list[str]:
    """The drivers of the task's volumes, without `local`."""
    declared = snapshot.table(kinds.VOLUME)
    specs = ((declared.get(mount.declared.id) or mount.volume).spec for mount in task.container.mounts)
    return sorted(set(map(plugin_of, specs)) - {""})


def volume_driver_on_node(node: Node, name: str) -> VolumeDriver:
    """The node's volume driver of this name, or an empty one."""
    return next((driver for driver in node.description.volume_drivers if driver.name == name), VolumeDriver())


def plugin_states_on_nodes(snapshot: Snapshot, plugin: Plugin) -> list[PluginOnNode]:
    """For each ready node, the state there of a plugin that the swarm installs on all nodes."""
    ready = (node for node in snapshot.nodes if node.status.state == NODE_STATE_READY)
    return [_state_on_node(node, plugin) for node in sorted(ready, key=node_name)]


def _state_on_node(node: Node, plugin: Plugin) -> PluginOnNode:
    state, driver = PluginOnNode(node=node_name(node)), volume_driver_on_node(node, driver_name(plugin.spec.name))
    if not plugin.spec.enabled:
        state.pending = bool(driver.version)
    elif driver.version == plugin.meta.version and (driver.ready or driver.error):
        state.running, state.error = driver.ready, driver.error
    else:
        state.pending = True
    return state
