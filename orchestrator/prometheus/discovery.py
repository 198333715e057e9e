"""Service discovery for Prometheus: the endpoints under /sd/, for its `http_sd_configs`. Pure.

Every manager serves them from its own copy of the state. docs/reference/monitoring.md describes them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from swarm.basics.names import AGENT_METRICS_PORT, MANAGER_METRICS_PORT, STACK_LABEL, task_name
from swarm.network.addresses import join_address
from swarm.rules.task_causes import has_left
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import bare_address, node_name

PORT_LABEL, PATH_LABEL = "prometheus.port", "prometheus.path"  # of services or their containers
AGENT_JOB, MANAGER_JOB = "swarm-agent", "swarm-manager"
RELAYED = {AGENT_JOB: "/metrics/agent", MANAGER_JOB: "/metrics/manager"}  # paths of the monitoring port
_PORTS = {AGENT_JOB: AGENT_METRICS_PORT, MANAGER_JOB: MANAGER_METRICS_PORT}

TargetGroup = dict[str, Any]
Targets = Callable[[Snapshot, Mapping[str, str]], Iterator[TargetGroup]]  # gets the parameters of the query


def nodes(snapshot: Snapshot, _: Mapping[str, str], relay: str = "") -> Iterator[TargetGroup]:
    """Every manager and every agent, also of nodes that are down, but not of nodes that left.

    With `relay`, the HOST:PORT of a monitoring port, all are scraped there."""
    for node in snapshot.nodes:
        labels = {
            "instance": node_name(node),
            "__meta_swarm_node_id": node.id,
            "__meta_swarm_node_role": enum_word(types.NodeRole.DESCRIPTOR, node.role),
            **{f"__meta_swarm_node_label_{_plain(key)}": value for key, value in sorted(node.spec.labels.items())},
        }
        address = node.description.address
        if not address or has_left(node):
            continue  # its agent has not had a session yet, or will have none
        for job in (AGENT_JOB, MANAGER_JOB) if node.HasField("manager") else (AGENT_JOB,):
            if relay:
                path = {"__metrics_path__": RELAYED[job], "__param_node": node.id}
                yield {"targets": [relay], "labels": {"job": job, **labels, **path}}
            else:
                yield _target(address, _PORTS[job], {"job": job, **labels})


def services(snapshot: Snapshot, _: Mapping[str, str]) -> Iterator[TargetGroup]:
    """Every service with the label `prometheus.port`, by its name. One of its tasks responds."""
    for service in snapshot.services:
        settings = _settings(service)
        if settings is not None and not service.removing:
            port, labels = settings
            yield _target(service.spec.name, port, labels)


def tasks(snapshot: Snapshot, query: Mapping[str, str]) -> Iterator[TargetGroup]:
    """Every task of these services, at its address on the network that `network=NAME` chooses, or on its first one."""
    for service in snapshot.services:
        settings = _settings(service)
        if settings is None:
            continue
        port, labels = settings
        for task in filter(is_live, snapshot.tasks.of_service(service.id)):
            address = _address(snapshot, task, query.get("network", ""))
            node = snapshot.nodes.get(task.node_id)
            if not address or node is None or task.status.state < types.TASK_STATE_STARTING:
                continue
            name = task_name(task.service_name, task.slot, task.node_id)
            yield _target(address, port, {**labels, "instance": name, "__meta_swarm_node_name": node_name(node)})


PAGES: Mapping[str, Targets] = {
    "/sd/nodes": nodes,
    "/sd/services": services,
    "/sd/tasks": tasks,
}


def document(targets: Iterator[TargetGroup]) -> bytes:
    return json.dumps(list(targets)).encode()


def _target(host: str, port: int | str, labels: Mapping[str, str]) -> TargetGroup:
    return {"targets": [join_address(host, port)], "labels": dict(labels)}


def _settings(service: types.Service) -> tuple[str, dict[str, str]] | None:
    """The port and the labels of a service's targets. None if the service has no valid `prometheus.port`."""
    spec = service.spec
    given = {**spec.task.container.labels, **spec.labels}
    port = given.get(PORT_LABEL, "")
    if not port.isdecimal():
        return None
    labels = {"job": spec.name, "service": spec.name, "stack": given.get(STACK_LABEL, "")}
    return port, {**labels, **({"__metrics_path__": given[PATH_LABEL]} if PATH_LABEL in given else {})}


def _address(snapshot: Snapshot, task: types.Task, wanted: str) -> str:
    for attachment in task.attachments:
        network = snapshot.networks.get(attachment.network_id)
        if network is not None and not network.spec.ingress and wanted in ("", network.spec.name):
            return bare_address(attachment.address)
    return ""


def _plain(label: str) -> str:
    """The label's name as Prometheus allows it."""
    return "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in label)
