"""Reports failing volume plugins. A plugin that was installed on a host by hand is reported only if a service uses it."""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.storage.volumes import driver_name
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_READY

from orchestrator.core.queries.plugins import volume_driver_on_node, volume_plugins_of
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import finding


def plugin_findings(snapshot: Snapshot) -> Iterator[Finding]:
    nodes = [
        node for node in snapshot.nodes if node.description.volume_drivers and node.status.state == NODE_STATE_READY
    ]
    managed = {driver_name(plugin.spec.name) for plugin in snapshot.table(kinds.PLUGIN)}
    for name in sorted({driver.name for node in nodes for driver in node.description.volume_drivers if driver.error}):
        failed = sorted((node for node in nodes if volume_driver_on_node(node, name).error), key=node_name)
        driver = volume_driver_on_node(failed[0], name)
        is_managed = name in managed
        if is_managed or any(name in volume_plugins_of(snapshot, service.spec.task) for service in snapshot.services):
            problem = f"on {some_of(list(map(node_name, failed)))} {driver.error}"
            inspect = swarmctl("plugin inspect --pretty {}", name)
            advice = inspect if is_managed else "restart the plugin on that host"
            yield finding("plugin", name, "plugin-failed", problem, advice)
