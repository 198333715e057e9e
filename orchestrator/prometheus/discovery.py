"""Service discovery for Prometheus: the endpoints under /sd/, for its `http_sd_configs`. Pure.

Every manager serves them from its own copy of the state. docs/reference/metrics.md#service-discovery describes them.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from itertools import product
from typing import Any
from urllib.parse import parse_qsl

from swarm.basics.names import AGENT_METRICS_PORT, HOST_NETWORK, MANAGER_METRICS_PORT, STACK_LABEL, task_name
from swarm.monitoring.scrapes import TASK_METRICS
from swarm.network.addresses import join_address
from swarm.rules.task_causes import has_left
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.scraping import NO_STACK, ScrapeSettings, scraped_tasks, services_with_scrape_settings
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import bare_address, node_name

AGENT_JOB, MANAGER_JOB = "swarm-agent", "swarm-manager"
RELAYED = {AGENT_JOB: "/metrics/agent", MANAGER_JOB: "/metrics/manager"}  # paths of the monitoring port
_PORTS = {AGENT_JOB: AGENT_METRICS_PORT, MANAGER_JOB: MANAGER_METRICS_PORT}

type TargetGroup = dict[str, Any]
type Targets = Callable[[Snapshot, Mapping[str, str]], Iterator[TargetGroup]]  # gets the parameters of the query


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
    for service, scraping in services_with_scrape_settings(snapshot):
        yield from _direct_targets(service.spec.name, scraping, _service_labels(service))


def tasks(snapshot: Snapshot, query: Mapping[str, str]) -> Iterator[TargetGroup]:
    """Every task of these services, at its address on the network that `network=NAME` chooses, or on its first one.

    A task without such an address has a group without targets, which says so."""
    network = query.get("network", "")
    for service, scraping in services_with_scrape_settings(snapshot):
        for task in filter(is_live, snapshot.tasks.of_service(service.id)):
            node = snapshot.nodes.get(task.node_id)
            if node is None or task.status.state < types.TASK_STATE_STARTING:
                continue
            name = task_name(task.service_name, task.slot, task.node_id)
            labels = {**_service_labels(service), "instance": name, "__meta_swarm_node_name": node_name(node)}
            if address := _address(snapshot, task, network):
                yield from _direct_targets(address, scraping, labels)
            else:
                problem = f"the task has no address on {f'the network {network}' if network else 'any network'}"
                yield {"targets": [], "labels": {**labels, "__meta_swarm_problem": problem}}


def relayed_tasks(snapshot: Snapshot, _: Mapping[str, str], relay: str) -> Iterator[TargetGroup]:
    """Each port of these tasks, at the monitoring port `relay`.

    No label is empty, because an exporter's own label of that name would then take its place."""
    for service, scraping in services_with_scrape_settings(snapshot):
        shared = _service_labels(service)
        for task, port in product(scraped_tasks(snapshot, service), map(str, scraping.ports)):
            name = task_name(task.service_name, task.slot, task.node_id)
            labels = {
                **shared,
                "stack": shared["stack"] or NO_STACK,
                "instance": name,
                "task": name,
                "task_id": task.id,  # during an update, two tasks have one name
                "node": node_name(snapshot.nodes[task.node_id]) or task.node_id,
                "port": port,
                "__metrics_path__": TASK_METRICS,
                "__param_task": task.id,
                "__param_port": port,
            }
            yield {"targets": [relay], "labels": labels}


PAGES: Mapping[str, Targets] = {
    "/sd/nodes": nodes,
    "/sd/services": services,
    "/sd/tasks": tasks,
}


def document(targets: Iterator[TargetGroup]) -> bytes:
    return json.dumps(list(targets)).encode()


def _target(host: str, port: int | str, labels: Mapping[str, str]) -> TargetGroup:
    return {"targets": [join_address(host, port)], "labels": dict(labels)}


def _service_labels(service: types.Service) -> dict[str, str]:
    name = service.spec.name
    job = f"service/{name}" if name in RELAYED else name  # no service poses as a daemon
    return {"job": job, "service": name, "stack": service.spec.labels.get(STACK_LABEL, "")}


def _direct_targets(host: str, scraping: ScrapeSettings, labels: Mapping[str, str]) -> Iterator[TargetGroup]:
    path, _, query = scraping.path.partition("?")
    request = {"__metrics_path__": path, **{f"__param_{_plain(key)}": value for key, value in parse_qsl(query)}}
    for port in scraping.ports:
        yield _target(host, port, {**labels, **request, **({"port": str(port)} if len(scraping.ports) > 1 else {})})


def _address(snapshot: Snapshot, task: types.Task, wanted: str) -> str:
    """The address at which to scrape the task, or "" if it has none.

    A sidecar has its partner's address. A task in the host's network has its node's, which all networks reach."""
    partner = snapshot.tasks.get(task.partner_id or task.status.partner_id)
    if partner is not None and partner.node_id == task.node_id:
        task = partner
    revision = snapshot.revisions.get(task.revision_id)
    if revision is not None and any(each.network == HOST_NETWORK for each in revision.spec.task.networks):
        return snapshot.nodes[task.node_id].description.address
    for attachment in task.attachments:
        network = snapshot.networks.get(attachment.network_id)
        if network is not None and not network.spec.ingress and wanted in ("", network.spec.name):
            return bare_address(attachment.address)
    return ""


def _plain(label: str) -> str:
    """The label's name as Prometheus allows it."""
    return "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in label)
