"""The page of one node, where it can be drained. Pure."""

from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2 import UsageHistory

from orchestrator.console.markup import Markup, Page, Region, moment, tag, titled
from orchestrator.console.pages.charts import charts
from orchestrator.console.pages.overview import cells, node_words
from orchestrator.console.pages.parts import READ_ONLY, age, form
from orchestrator.console.paths import dashboard_path, node_path
from orchestrator.console.reading import NodeDetails
from orchestrator.console.usage import meters
from orchestrator.wording import words
from orchestrator.wording.objects import name_of


def node_page(details: NodeDetails, history: UsageHistory | None = None, span: str = "", now: float = 0.0) -> Page:
    return titled(
        name_of(details.node),
        Region("state", {"now": facts(details, now)}),
        Region("actions", {"availability": availability(details)}, attributes={"class": "actions"}),
        *charts(node_path(details.node.id), dashboard_path("node", name_of(details.node)), history, span, now),
        tag("h2", "Tasks"),
        Region(
            "tasks",
            {"cells": tag("div", cells(details.tasks, labelled=True, has_leader=details.has_leader), id="cells")},
        ),
    )


def facts(details: NodeDetails, now: float) -> Markup:
    node = details.node
    description, resources = node.description, node.description.resources
    size = f"{words.cpus(resources.nano_cpus)} CPUs, {words.size(resources.memory_bytes)} memory"
    return tag(
        "div",
        tag("p", *node_words(node, details.manager_status, has_leader=details.has_leader)),
        _problem(node.status, now),
        tag("p", f"{description.address} · {size} · version {description.engine_version}", class_="note"),
        tag("p", f"Only this node has {details.only_here}.") if details.only_here else None,
        meters(details.usage.of_host(node), exact=True),
        id="now",
        class_="card",
    )


def _problem(status: types.NodeStatus, now: float) -> Markup | None:
    if status.state == types.NODE_STATE_DOWN and status.HasField("since"):
        since = ("Went down ", age(status.since, now), ", at ", moment(status.since.seconds, "date"))
        return tag("p", since, status.message and f": {status.message}", class_="problem")
    return tag("p", status.message, class_="problem") if status.message else None


def availability(details: NodeDetails) -> Markup:
    node = details.node
    drained = node.spec.availability in (types.AVAILABILITY_DRAIN, types.AVAILABILITY_PAUSE)
    made = form("activate", node.id, "Make active…") if drained else form("drain", node.id, "Drain…")
    return tag("div", made if details.rights.is_admin else READ_ONLY, id="availability")
