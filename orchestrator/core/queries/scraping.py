"""Reads from a service's labels at which ports and path Prometheus finds the metrics of its tasks."""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live

PORT_LABEL, PATH_LABEL = "prometheus.port", "prometheus.path"  # of services or their containers
DEFAULT_PATH = "/metrics"
MAX_PORTS = 16
NO_STACK = "-"  # the label `stack` of the series of a service that has none
# Of each series that the swarm's Prometheus reads from a task. The swarm's own series never have `port`.
TARGET_LABELS = ("job", "instance", "service", "stack", "task", "task_id", "node", "port")


class ScrapeSettings(NamedTuple):
    """The ports and the path from which Prometheus reads the metrics of a service's tasks."""

    ports: tuple[int, ...]
    path: str  # with its query


def scrape_settings_of(service: types.Service) -> ScrapeSettings | None:
    """The ports and the path at which the service serves its metrics. None if it has no label `prometheus.port`.

    Raises InvalidArgument for an invalid label. The error's message continues a sentence that begins with "the
    service"."""
    spec = service.spec
    text = spec.labels.get(PORT_LABEL, spec.task.container.labels.get(PORT_LABEL))
    if text is None:
        return None
    words = [word.strip() for word in text.split(",")]
    if len(words) > MAX_PORTS or not all(
        re.fullmatch("[0-9]{1,5}", word) and 0 < int(word) < 1 << 16 for word in words
    ):
        raise InvalidArgument(
            f"has the label {PORT_LABEL}={text[:100]!r}, "
            f"which must be a port number or a comma-separated list of up to {MAX_PORTS} port numbers"
        )
    path = spec.labels.get(PATH_LABEL, spec.task.container.labels.get(PATH_LABEL)) or DEFAULT_PATH
    return ScrapeSettings(tuple(dict.fromkeys(map(int, words))), "/" + path.removeprefix("/"))


def has_scrape_label(service: types.Service) -> bool:
    return PORT_LABEL in service.spec.labels or PORT_LABEL in service.spec.task.container.labels


def services_with_scrape_settings(snapshot: Snapshot) -> Iterator[tuple[types.Service, ScrapeSettings]]:
    """The services with a valid label `prometheus.port`, each with its ports and path.

    Services that are being removed are skipped. So are those with an invalid label, which `swarmctl status` reports."""
    for service in snapshot.services:
        with suppress(InvalidArgument):
            if not service.removing and (scraping := scrape_settings_of(service)):
                yield service, scraping


def scraped_tasks(snapshot: Snapshot, service: types.Service) -> list[types.Task]:
    """The service's running tasks, from which the swarm's Prometheus scrapes metrics.

    Tasks that are marked for shutdown, or whose node has stopped sending heartbeats, are left out."""
    return [
        task
        for task in snapshot.tasks_except_on_silent_nodes(service.id)
        if is_live(task) and task.status.state == types.TASK_STATE_RUNNING and task.node_id in snapshot.nodes
    ]
