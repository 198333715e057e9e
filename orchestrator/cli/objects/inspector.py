"""Fetches objects of any kind, and shows them as `docker inspect` does."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cached_property, partial

import typer
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError, Unavailable
from swarm.basics.ids import container_id
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1.node_pb2 import InspectImageRequest
from swarm.v1.plugins_pb2 import GetPluginRequest

from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
from orchestrator.cli.formatting import docker_objects, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.records import TemplateRecord, paired
from orchestrator.cli.images.publishing import cluster_of, default_registry
from orchestrator.cli.invocation import Managers, for_each, one_of, reading, session
from orchestrator.client.objects import get_node, get_object, networks_by_id, resolve_self
from orchestrator.docker import swarm_objects
from orchestrator.docker.info import NEWEST
lazy from orchestrator.cli.objects import bridges
lazy from orchestrator.cli.objects.volumes import all_volumes, named
lazy from orchestrator.docker_api.node.host_info import inspected_here

_OF_HOSTS = ("container", "image", "network")  # the kinds that need no manager


class Inspector:
    """Finds objects of any kind for `inspect`.

    `node` is the node whose containers, images and networks count. It is empty for this host."""

    def __init__(
        self, context: typer.Context, form: str, *, node: str = "", stale: bool = False, sizes: bool = False
    ) -> None:
        self._context, self._form, self._stale, self._sizes = context, form, stale, sizes
        self._session = session(context)
        self._host = ContainerHost(self._session, node)
        self._kinds: dict[str, Callable[[str], TemplateRecord]] = {  # in the order in which Docker's client tries them
            "container": self._container,
            "image": self._image,
            "network": self._network,
            "volume": self._volume,
            "service": self._service,
            "task": self._task,
            "node": self._node,
            "plugin": self._plugin,
            "secret": partial(self._file, "secret"),
            "config": partial(self._file, "config"),
        }

    def show(self, kind: str, references: Iterable[str]) -> None:
        """Prints the objects that exist, and an error for each other one. An empty `kind` means any."""
        get = one_of(self._kinds, kind, "--type") if kind else self._of_any_kind
        found: list[TemplateRecord] = []
        try:
            for_each(references, lambda reference: found.append(get(reference)))
        finally:
            if self._form == "full":
                output.print_json(found)
            elif self._form == "json":
                output.print_json(found, indent=None)
            else:
                output.print_records(self._form, found)

    def _of_any_kind(self, reference: str) -> TemplateRecord:
        """Finds the object in the first kind that has it.

        If no kind has the object, raises the error of the first one that could not be searched, or else NotFound."""
        in_swarm = self._session.has_managers and not self._host.node
        failures: list[SwarmError] = []
        for kind in self._kinds if in_swarm else _OF_HOSTS:
            try:
                return self._kinds[kind](reference)
            except NotFound, PermissionDenied:
                continue
            except SwarmError as error:
                if kind != "image" or not isinstance(error, InvalidArgument):  # images allow fewer names
                    failures.append(error)
                if isinstance(error, Unavailable) and kind not in _OF_HOSTS:
                    break  # the other kinds would wait for the same managers
        raise failures[0] if failures else NotFound(f"No such object: {reference}")

    @cached_property
    def _managers(self) -> Managers:
        return reading(self._context, self._stale)

    @cached_property
    def _networks(self) -> swarm_objects.Networks:
        return {each.id: each for each in swarm_objects.predefined_networks()} | networks_by_id(self._managers)

    def _container(self, reference: str) -> TemplateRecord:
        from orchestrator.docker.containers import inspected

        request = containers.ContainerRequest(reference=reference, sizes=self._sizes, tasks=True)
        found = self._host.containers.call(lambda stub: stub.Get, request, timeout=CALL_TIMEOUT)
        translate = inspected_here if self._session.is_local and not self._host.node else inspected
        return paired(translate(found, sizes=self._sizes), times=("Start", "End"))

    def _image(self, reference: str) -> TemplateRecord:
        from orchestrator.docker.images import inspected

        caller = self._host.images if self._host.node else self._session.images()
        found = caller.call(lambda stub: stub.Inspect, InspectImageRequest(reference=reference), timeout=CALL_TIMEOUT)
        return paired(inspected(found, default_registry(self._session), NEWEST), as_json(found), ("LastTagTime",))

    def _network(self, reference: str) -> TemplateRecord:
        def in_swarm() -> TemplateRecord:
            found = self._managers.call(lambda stub: stub.GetNetwork, control.GetRequest(reference=reference))
            with suppress(SwarmError):  # a manager may run without its node daemon
                return docker_objects.network(found, self._containers if self._session.has_daemon else ())
            return docker_objects.network(found)

        def on_host() -> TemplateRecord:
            found = bridges.find(self._host, reference)
            return docker_objects.local_network(found, bridges.as_network(found), self._containers)

        return bridges.in_swarm_or_on_host(self._host, reference, in_swarm, on_host)

    @cached_property
    def _containers(self) -> Sequence[containers.LocalContainer]:
        request = containers.ListContainersRequest(tasks=True)
        return self._host.containers.call(lambda stub: stub.List, request, timeout=CALL_TIMEOUT).containers

    def _volume(self, name: str) -> TemplateRecord:
        return docker_objects.volume(named(self._volumes, name))

    @cached_property
    def _volumes(self) -> list[control.VolumeSummary]:
        return all_volumes(self._managers, [], sizes=False, patterns=True)

    def _service(self, reference: str) -> TemplateRecord:
        summary = self._managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary
        request = control.GetRequest(reference=summary.service.id)
        revisions = self._managers.call(lambda stub: stub.ListRevisions, request)
        return docker_objects.service(summary, self._networks if summary.service.virtual_ips else {}, revisions)

    def _task(self, reference: str) -> TemplateRecord:
        found = self._managers.call(lambda stub: stub.GetTask, control.GetRequest(reference=reference))
        if found.task.status.container.container_id:  # as in its host's list of containers
            found.task.status.container.container_id = container_id(found.task.id)
        return docker_objects.task(found.task, found.names, found.revision.spec, self._networks)

    def _node(self, reference: str) -> TemplateRecord:
        found = get_node(self._managers, resolve_self(self._managers, reference))
        has_tls = self._form == "full" or output.shows(self._form, "Description.TLSInfo")
        return docker_objects.node(found, self._list_of_nodes.members, cluster_of(self._managers) if has_tls else None)

    @cached_property
    def _list_of_nodes(self) -> control.ListNodesResponse:
        """The smallest page of nodes. Like each page, it has the status of all managers."""
        return self._managers.call(lambda stub: stub.ListNodes, control.ListRequest(page_size=1))

    def _plugin(self, reference: str) -> TemplateRecord:
        request = GetPluginRequest(reference=reference)
        return docker_objects.plugin(self._managers.call(lambda stub: stub.GetPlugin, request))

    def _file(self, kind: str, reference: str) -> TemplateRecord:
        return docker_objects.file(get_object(self._managers, kind, reference))
