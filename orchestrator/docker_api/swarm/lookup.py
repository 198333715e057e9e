"""Reads the swarm's objects from the managers, with Docker's filters."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from typing import Any

from swarm.basics.errors import NotFound
from swarm.basics.packing import unpacked
from swarm.rules.filters import Filters
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.desired_states import DesiredStates
from orchestrator.docker.parts import Json
from orchestrator.docker_api.remote import Managers

PAGE_SIZE = 1000
MAX_PAGES = 10_000  # protects against a manager whose list never ends


def messages(filters: Mapping[str, Iterable[str]]) -> list[control.Filter]:
    return [control.Filter(key=key, value=value) for key, values in filters.items() for value in values]


async def pages(method: Any, filters: Filters, *, kind: str = "", request: Any = None) -> AsyncIterator[Any]:
    """The pages of one of the managers' lists. `kind` is for `ListObjects`; `request`: if it is not a ListRequest."""
    asked = request or control.ListRequest(kind=kind)
    asked.filters.extend(messages(filters))
    asked.page_size = PAGE_SIZE
    for _ in range(MAX_PAGES):
        page = await method(asked)
        yield page
        asked.page_token = page.next_page_token
        if not asked.page_token:
            return


async def cluster(managers: Managers) -> types.Cluster:
    return (await managers.control.GetCluster(control.GetClusterRequest())).cluster


async def nodes(managers: Managers, filters: Filters) -> list[Json]:
    swarm = await cluster(managers)
    return [
        swarm_objects.node(node, page.members, swarm)
        async for page in pages(managers.control.ListNodes, filters)
        for node in page.nodes
    ]


async def node(managers: Managers, reference: str) -> types.Node:
    """`self` is the node of the manager that responds."""
    if reference == "self":
        reference = (await managers.control.GetInfo(control.GetInfoRequest())).node_id
    return (await managers.control.GetNode(control.GetRequest(reference=reference))).node


async def networks(managers: Managers, filters: Filters | None = None) -> list[types.Network]:
    """With `host` and `none`, unless the filters exclude them."""
    filters = dict(filters or {})
    scopes, kinds = filters.pop("scope", ["swarm"]), filters.pop("type", ["builtin", "custom"])
    if "swarm" not in scopes:
        return []
    found: list[types.Network] = []
    if "custom" in kinds:
        found = [each async for page in pages(managers.control.ListNetworks, filters) for each in page.networks]
    if "builtin" in kinds and not filters.keys() - {"name", "id"}:
        wanted = [*filters.get("name", ()), *filters.get("id", ())]
        found += [network for network in swarm_objects.predefined_networks() if not wanted or network.id in wanted]
    return found


async def network(managers: Managers, reference: str) -> types.Network:
    predefined = next((network for network in swarm_objects.predefined_networks() if network.id == reference), None)
    return predefined or (await managers.control.GetNetwork(control.GetRequest(reference=reference))).network


async def has_services(managers: Managers, network_id: str) -> bool:
    """Whether a service that is not being removed uses the network."""
    found = await services(managers, {})
    return network_id in (one.network for each in found for one in each.service.spec.task.networks)


async def has_containers(managers: Managers, network_id: str) -> bool:
    """Whether a standalone container is attached to the network."""
    found = [node async for page in pages(managers.control.ListNodes, {}) for node in page.nodes]
    return any(each.attachment.network_id == network_id for node in found for each in node.attachments)


async def networks_by_id(managers: Managers) -> dict[str, types.Network]:
    return {network.id: network for network in await networks(managers)}


async def services(managers: Managers, filters: Filters) -> list[control.ServiceSummary]:
    """`docker service ps` sends one reference both as a name and as an id, and wants the tasks that match either."""
    filters = dict(filters)
    if "container" not in filters.pop("runtime", ["container"]):  # the other runtime is for plugins
        return []
    either = "name" in filters and "id" in filters
    groups = [{key: filters[key]} for key in ("name", "id")] if either else [filters]
    rest = {key: values for key, values in filters.items() if key not in ("name", "id")} if either else {}
    found = {
        summary.service.id: summary
        for group in groups
        async for page in pages(managers.control.ListServices, {**group, **rest})
        for summary in page.services
    }
    return [summary for summary in found.values() if not summary.service.removing]  # in Docker they are gone


async def service(managers: Managers, reference: str) -> control.ServiceSummary:
    """Raises NotFound."""
    found = (await managers.control.GetService(control.GetRequest(reference=reference))).summary
    if found.service.removing:
        raise NotFound(f'service "{reference}" was removed')
    return found


async def is_removing(managers: Managers, name: str) -> bool:
    """Whether a removed service still has its name."""
    try:
        return (await managers.control.GetService(control.GetRequest(reference=name))).summary.service.removing
    except NotFound:
        return True


async def tasks_with_specs(managers: Managers, filters: Filters) -> AsyncIterator[tuple[types.Task, types.ServiceSpec]]:
    """With the spec that each task was made with. The labels of tasks are those of their service."""
    filters = dict(filters)
    only_current = filters.pop("_up-to-date", ["false"]) == ["true"]  # Docker's client waits until enough of these run
    desired = DesiredStates(filters.get(DesiredStates.KEY, ()))
    filters[DesiredStates.KEY] = desired.for_managers()
    found = await services(managers, {"label": filters.pop("label", [])})
    known = {summary.service.id: summary.service for summary in found}
    specs = _Specs(managers, known)
    async for page in pages(managers.control.ListTasks, filters, request=control.ListTasksRequest()):
        for task, names in zip(page.tasks, page.names, strict=True):
            service = known.get(task.service_id)
            if service is None or not desired.selects(task):
                continue
            if not only_current or names.is_kept or task.revision_id == service.revision_id:
                yield task, await specs.of(task)


class _Specs:
    """The specs of tasks. Most tasks have the current spec of their service. For older tasks, this reads the
    revisions of the service."""

    def __init__(self, managers: Managers, services: Mapping[str, types.Service]) -> None:
        self._managers, self._services = managers, services
        self._revisions: dict[str, dict[str, types.ServiceSpec]] = {}

    async def of(self, task: types.Task) -> types.ServiceSpec:
        service = self._services[task.service_id]
        if task.revision_id == service.revision_id:
            return service.spec
        if service.id not in self._revisions:
            self._revisions[service.id] = {}
            with suppress(NotFound):  # it was removed meanwhile
                response = await self._managers.control.ListRevisions(control.GetRequest(reference=service.id))
                self._revisions[service.id] = {revision.id: revision.spec for revision in response.revisions}
        return self._revisions[service.id].get(task.revision_id, service.spec)


async def files(managers: Managers, kind: str, filters: Filters) -> list[Any]:
    """The secrets or configs. `name` filters mean the whole name or its beginning, as in Docker."""
    found = {"name" if key == "names" else key: values for key, values in filters.items()}
    return [
        unpacked(each) async for page in pages(managers.control.ListObjects, found, kind=kind) for each in page.objects
    ]


async def file(managers: Managers, kind: str, reference: str) -> Any:
    return unpacked((await managers.control.GetObject(control.GetRequest(kind=kind, reference=reference))).object)
