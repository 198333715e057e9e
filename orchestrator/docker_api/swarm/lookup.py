"""Reads the swarm's objects from the managers, with Docker's filters.

A call costs more than all other work for most requests. So the managers send the objects to which a response refers with it
(`Related`). If a response lacks them, further calls read them.
"""

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from swarm.basics.errors import NotFound
from swarm.basics.packing import unpacked
from swarm.rules.filters import Filters
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.parts import Json
from orchestrator.docker.swarm_objects import Networks
from orchestrator.docker_api.remote import RemoteManagers

PAGE_SIZE = 1000
MAX_PAGES = 10_000  # protects against a manager whose list never ends


class Service(NamedTuple):
    summary: control.ServiceSummary
    networks: Networks  # at least its own


class Task(NamedTuple):
    task: types.Task
    spec: types.ServiceSpec  # that it was made with
    networks: Networks  # at least its own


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


async def cluster(managers: RemoteManagers) -> types.Cluster:
    return (await managers.control.GetCluster(control.GetClusterRequest())).cluster


async def nodes(managers: RemoteManagers, filters: Filters) -> list[Json]:
    found: list[Json] = []
    async for page in pages(managers.control.ListNodes, filters, request=control.ListRequest(with_related=True)):
        swarm = page.related.cluster if page.HasField("related") else await cluster(managers)
        found += [swarm_objects.node(node, page.members, swarm) for node in page.nodes]
    return found


async def shown_node(managers: RemoteManagers, reference: str) -> Json:
    """Docker's document for a node. Raises NotFound."""
    found = await _get_node(managers, reference)
    if found.HasField("related"):
        return swarm_objects.node(found.node, found.related.members, found.related.cluster)
    for each in await nodes(managers, {"id": [found.node.id]}):
        return each
    raise NotFound(f'node "{reference}" was removed')


async def node(managers: RemoteManagers, reference: str) -> types.Node:
    return (await _get_node(managers, reference)).node


async def _get_node(managers: RemoteManagers, reference: str) -> control.GetNodeResponse:
    """Gets a node with its related objects. `self` is the node of the manager that responds."""
    if reference == "self":
        reference = (await managers.control.GetInfo(control.GetInfoRequest())).node_id
    return await managers.control.GetNode(control.GetRequest(reference=reference, with_related=True))


async def networks(managers: RemoteManagers, filters: Filters | None = None) -> list[types.Network]:
    """The swarm's networks that pass the filters, including `host` and `none`."""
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


async def network(managers: RemoteManagers, reference: str) -> types.Network:
    predefined = next((network for network in swarm_objects.predefined_networks() if network.id == reference), None)
    return (
        predefined or (await managers.control.GetNetwork(control.GetRequest(reference=reference, brief=True))).network
    )


async def has_services(managers: RemoteManagers, network_id: str) -> bool:
    """Whether a service that is not being removed uses the network."""
    found = await services(managers, {})
    return network_id in (one.network for each in found for one in each.summary.service.spec.task.networks)


async def has_containers(managers: RemoteManagers, network_id: str) -> bool:
    """Whether a standalone container is attached to the network."""
    found = [node async for page in pages(managers.control.ListNodes, {}) for node in page.nodes]
    return any(each.attachment.network_id == network_id for node in found for each in node.attachments)


async def _networks_of(managers: RemoteManagers, response: Any) -> Networks:
    found = response.related.networks if response.HasField("related") else await networks(managers)
    return {network.id: network for network in found}


async def services(managers: RemoteManagers, filters: Filters) -> list[Service]:
    """The services that pass the filters.

    `docker service ps` sends one reference both as a name and as an id, and wants the tasks that match either."""
    filters = dict(filters)
    if "container" not in filters.pop("runtime", ["container"]):  # the other runtime is for plugins
        return []
    either = "name" in filters and "id" in filters
    groups = [{key: filters[key]} for key in ("name", "id")] if either else [filters]
    rest = {key: values for key, values in filters.items() if key not in ("name", "id")} if either else {}
    found: dict[str, Service] = {}
    for group in groups:
        request = control.ListRequest(with_related=True)
        async for page in pages(managers.control.ListServices, {**group, **rest}, request=request):
            used = await _networks_of(managers, page)
            found |= {summary.service.id: Service(summary, used) for summary in page.services}
    return [each for each in found.values() if not each.summary.service.removing]  # in Docker they are gone


async def service(managers: RemoteManagers, reference: str) -> Service:
    """Finds a service with its networks. Raises NotFound."""
    found = await _get_service(managers, reference)
    return Service(found.summary, await _networks_of(managers, found))


async def service_with_previous(managers: RemoteManagers, reference: str) -> tuple[Service, Json]:
    """A service, and its `PreviousSpec`. Raises NotFound."""
    found = await _get_service(managers, reference)
    own = found.summary.service
    previous = swarm_objects.previous_spec(own, await _specs_of(managers, found, [own.id]))
    return Service(found.summary, await _networks_of(managers, found)), previous


async def _get_service(managers: RemoteManagers, reference: str) -> control.GetServiceResponse:
    found = await managers.control.GetService(control.GetRequest(reference=reference, with_related=True))
    if found.summary.service.removing:
        raise NotFound(f'service "{reference}" was removed')
    return found


async def _specs_of(
    managers: RemoteManagers, response: Any, service_ids: Iterable[str]
) -> dict[str, types.ServiceSpec]:
    """The specs of the earlier revisions to which the response refers, by id. They belong to these services."""
    revisions = list(response.related.revisions)
    for id_ in () if response.HasField("related") else service_ids:
        with suppress(NotFound):  # it was removed meanwhile
            revisions += (await managers.control.ListRevisions(control.GetRequest(reference=id_))).revisions
    return {revision.id: revision.spec for revision in revisions}


async def is_removing(managers: RemoteManagers, name: str) -> bool:
    """Whether a removed service still has its name."""
    try:
        return (await managers.control.GetService(control.GetRequest(reference=name))).summary.service.removing
    except NotFound:
        return True


async def tasks(managers: RemoteManagers, filters: Filters) -> AsyncIterator[Task]:
    """Yields the tasks that pass the filters. The labels of tasks are those of their service."""
    filters = dict(filters)
    only_current = filters.pop("_up-to-date", ["false"]) == ["true"]  # Docker's client waits until enough of these run
    labels = list(filters.pop("label", ()))
    request = control.ListTasksRequest(with_related=True, service_labels=labels)
    async for page in pages(managers.control.ListTasks, filters, request=request):
        known = await _services_of(managers, page, labels)
        wanted = [
            (task, service)
            for task, names in zip(page.tasks, page.names, strict=True)
            if (service := known.get(task.service_id))
            and (not only_current or names.is_kept or task.revision_id == service.revision_id)
        ]
        changed = {service.id for task, service in wanted if task.revision_id != service.revision_id}
        specs, used = await _specs_of(managers, page, changed), await _networks_of(managers, page)
        for task, service in wanted:
            is_current = task.revision_id == service.revision_id
            yield Task(task, service.spec if is_current else specs.get(task.revision_id, service.spec), used)


async def _services_of(
    managers: RemoteManagers, page: control.ListTasksResponse, labels: list[str]
) -> dict[str, types.Service]:
    """The services of a page of tasks, by id."""
    if page.HasField("related"):
        return {each.id: each for each in page.related.services if not each.removing}
    return {each.summary.service.id: each.summary.service for each in await services(managers, {"label": labels})}


async def task(managers: RemoteManagers, reference: str) -> Task:
    """Finds a task with its spec and networks. Raises NotFound."""
    found = await managers.control.GetTask(control.GetRequest(reference=reference, with_related=True))
    return Task(found.task, found.revision.spec, await _networks_of(managers, found))


async def files(managers: RemoteManagers, kind: str, filters: Filters) -> list[Any]:
    """The secrets or configs. `name` filters mean the whole name or its beginning, as in Docker."""
    found = {"name" if key == "names" else key: values for key, values in filters.items()}
    return [
        unpacked(each) async for page in pages(managers.control.ListObjects, found, kind=kind) for each in page.objects
    ]


async def file(managers: RemoteManagers, kind: str, reference: str) -> Any:
    return unpacked((await managers.control.GetObject(control.GetRequest(kind=kind, reference=reference))).object)
