"""Checks the requests of members before their handlers run, on the manager that serves them.

`Calls._write` judges what a member's call would store. But before that, handlers look objects up in the whole state, ask
registries and nodes, and answer dry runs. So each method of `Control` that deploys has a check here.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

from swarm.basics.errors import NotFound, ResourceExhausted
from swarm.basics.names import DEFAULT_NETWORK, STACK_LABEL
from swarm.identity.authorization import DEPLOYING_CALLS, is_team_member
from swarm.identity.peers import Peer
from swarm.images.rights import check_image
from swarm.rpc.large import off_loop_if_large
from swarm.rpc.servers import current_peer
from swarm.specs.https.routes import take_labels
from swarm.specs.images.references import split_reference
from swarm.specs.teams.ownership import default_network_of
from swarm.v1 import control_pb2 as control
from swarm.v1.image_catalog_pb2 import PublishImageRequest, UnpublishImageRequest
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.api import generic
from orchestrator.core.objects import plain
from orchestrator.core.queries.lookup import find
from orchestrator.core.services.quotas import predict_quota_obstacles
from orchestrator.core.store import Kind, Remove, Store, kinds
from orchestrator.core.teams.admission import (
    check_may_run_release_checks,
    check_spec,
    require_owning_team,
    require_team_specs,
    spec_obstacles,
    stack_obstacles,
)
from orchestrator.core.teams.builds import check_may_name_image, check_may_use_image
from orchestrator.core.teams.images import image_rights
from orchestrator.core.teams.obstacles import error_for_obstacles
from orchestrator.core.teams.visibility import visible_snapshot
from orchestrator.stacks.messages import from_contents, size_problem
from orchestrator.stacks.model import CurrentObjects


def with_member_checks(servicer: object, store: Store) -> object:
    """A servicer of `Control` with the same methods."""

    def checked(handler: Callable[..., Awaitable[Any]], check: Callable[[_Request, Any], None]) -> object:
        async def serve(request: Any, context: Any) -> Any:
            if is_team_member(current_peer()):
                await off_loop_if_large(request, partial(check, _Request(store, current_peer()), request))
            return await handler(request, context)

        return serve

    methods = {name: getattr(servicer, name) for name in control.DESCRIPTOR.services_by_name["Control"].methods_by_name}
    return SimpleNamespace(**methods | {name: checked(methods[name], _CHECKS[name]) for name in DEPLOYING_CALLS})


@dataclass
class _Request:
    """Checks one request of a team member.

    Each check raises PermissionDenied, or NotFound for an object that the caller does not see."""

    store: Store
    caller: Peer

    def __post_init__(self) -> None:
        self._snapshot, self._teams = self.store.snapshot(), self.caller.deploys

    def name(self, noun: str, name: str) -> None:
        require_owning_team(self._snapshot, self._teams, noun, name)

    def reference(self, request: Any, kind: Kind[Any]) -> None:
        """Checks that the caller's team owns the request's object, and replaces the reference by its id.

        The beginning of an id may mean another object in the whole state."""
        try:
            found = find(visible_snapshot(self._snapshot, self.caller), kind, request.reference)
        except NotFound:
            if isinstance(request, control.RemoveRequest) and self.store.written_by(request.request_id) is not None:
                return  # the first attempt has removed it
            raise
        self.name(kind.name, found.spec.name)
        request.reference = found.id

    def spec(self, kind: Kind[Any], spec: Any) -> None:
        check_spec(self._snapshot, self._teams, kind, spec)

    def service(self, spec: ServiceSpec) -> None:
        team = require_owning_team(self._snapshot, self._teams, "service", spec.name)
        if found := list(spec_obstacles(self._snapshot, team, kinds.SERVICE, _with_routes(spec))):
            raise error_for_obstacles(team, [*found, *predict_quota_obstacles(self._snapshot, team, [spec])])

    def create_service(self, request: control.CreateServiceRequest) -> None:
        team = require_owning_team(self._snapshot, self._teams, "service", request.spec.name)
        if not request.spec.task.networks and DEFAULT_NETWORK not in team.networks:
            request.spec.task.networks.add(network=default_network_of(team))
        self.service(request.spec)

    def update_service(self, request: control.UpdateServiceRequest) -> None:
        self.reference(request, kinds.SERVICE)
        if request.version and not (request.rollback or request.promote):
            self.service(request.spec)

    def create_object(self, request: control.CreateObjectRequest) -> None:
        kind = generic.called("CreateObject", request.kind)
        self.spec(kind, plain.unpack_spec(kind, request.spec))

    def update_object(self, request: control.UpdateObjectRequest) -> None:
        kind = generic.called("UpdateObject", request.kind)
        self.reference(request, kind)
        self.spec(kind, plain.unpack_spec(kind, request.spec))

    def remove_object(self, request: control.RemoveRequest) -> None:
        self.reference(request, generic.called("RemoveObject", request.kind))

    def check_stack(self, request: control.CheckStackRequest) -> None:
        seen = visible_snapshot(self._snapshot, self.caller)
        request.removed[:] = [id_ for id_ in request.removed if id_ in seen.services or id_ in seen.networks]
        specs: list[tuple[Kind[Any], Any]] = [
            *((generic.file_kind(file.kind), file.spec) for file in request.files),
            *((kinds.NETWORK, spec) for spec in request.networks),
            *((kinds.SERVICE, _with_routes(spec)) for spec in request.services),
        ]
        if request.services:
            first = request.services[0]
            name = first.labels.get(STACK_LABEL, first.name)
            team, found = stack_obstacles(self._snapshot, self._teams, name, specs, request.built_images)
            if found:
                files = [(generic.file_kind(file.kind), file.spec.name, file.size) for file in request.files]
                gone = [Remove(kinds.SERVICE, id_) for id_ in set(request.removed) if id_ in seen.services]
                raise error_for_obstacles(
                    team, [*found, *predict_quota_obstacles(seen.with_changes(gone), team, request.services, files)]
                )
        for kind, spec in specs:
            check_spec(self._snapshot, self._teams, kind, spec)

    def deploy_stack(self, request: control.DeployStackRequest) -> None:
        """Checks the deployment of a stack. A release has the rights of the team that owns its stack."""
        stack = from_contents(request.name, request.contents, load=lambda _: b"")
        if problem := size_problem(stack, CurrentObjects()):  # first, because it bounds the work of the other checks
            raise ResourceExhausted(problem)
        if request.HasField("copy"):  # it gets the data and the passwords
            self.name("stack", request.copy.source)
        specs: list[tuple[Kind[Any], Any]] = [
            *((kinds.NETWORK, spec) for spec in stack.networks),
            *((kinds.VOLUME, spec) for spec in stack.volumes),
            *((kinds.SECRET, spec) for spec in stack.secrets),
            *((kinds.CONFIG, spec) for spec in stack.configs),
            *((kinds.SERVICE, _with_routes(spec)) for spec in stack.services),
        ]
        seen = visible_snapshot(self._snapshot, self.caller)
        team, found = stack_obstacles(self._snapshot, self._teams, request.name, specs)
        if found:
            files = [(kind, spec.name, len(spec.data)) for kind, spec in specs if kind in (kinds.SECRET, kinds.CONFIG)]
            raise error_for_obstacles(team, [*found, *predict_quota_obstacles(seen, team, stack.services, files)])
        self._teams = frozenset({require_owning_team(self._snapshot, self._teams, "stack", request.name).name})
        check_may_run_release_checks(self._snapshot, team, request.name, request.policy)
        for each in request.contents.external:  # the plan would say whether it exists
            if each.kind != kinds.NETWORK.name or not seen.networks.named(each.name):
                self.name(each.kind[:80], each.name)

    def check_images(self, request: control.CheckImagesRequest) -> None:
        digests = {split_reference(image).digest for image in request.images} - {""}
        rights = image_rights(self._snapshot, require_team_specs(self._snapshot, self._teams), digests)
        for image in request.images:
            check_image(rights, image)
        if request.HasField("routed"):
            self.service(request.routed.spec)

    def publish_image(self, request: PublishImageRequest) -> None:
        teams = require_team_specs(self._snapshot, self._teams)
        for name in request.names or [""]:
            check_may_name_image(self._snapshot, teams, name)
        for source in request.sources:
            check_may_use_image(self._snapshot, teams, source.image_id)

    def unpublish_image(self, request: UnpublishImageRequest) -> None:
        check_may_name_image(self._snapshot, require_team_specs(self._snapshot, self._teams), request.name)


def _with_routes(spec: ServiceSpec) -> ServiceSpec:
    """A copy in which labels have become routes."""
    copy = deepcopy(spec)
    take_labels(copy)
    return copy


_CHECKS: Mapping[str, Callable[[_Request, Any], None]] = {
    "CreateService": _Request.create_service,
    "UpdateService": _Request.update_service,
    "RemoveService": partial(_Request.reference, kind=kinds.SERVICE),
    "SetServiceStopped": partial(_Request.reference, kind=kinds.SERVICE),
    "CreateOneOff": partial(_Request.reference, kind=kinds.SERVICE),
    "CreateNetwork": lambda check, request: check.spec(kinds.NETWORK, request.spec),
    "RemoveNetwork": partial(_Request.reference, kind=kinds.NETWORK),
    "CreateObject": _Request.create_object,
    "UpdateObject": _Request.update_object,
    "RemoveObject": _Request.remove_object,
    "CheckStack": _Request.check_stack,
    "DeployStack": _Request.deploy_stack,
    "StageReleaseFile": lambda check, request: check.name("stack", request.stack),
    "RollBackStack": lambda check, request: check.name("stack", request.name),
    "RestoreStack": lambda check, request: check.name("stack", request.name),
    "ApproveStack": lambda check, request: check.name("stack", request.name),
    "AbandonDeployment": lambda check, request: check.name("stack", request.name),
    "ForgetStack": lambda check, request: check.name("stack", request.reference),
    "DecryptDataKey": lambda check, request: check.name("stack", request.stack),
    "CheckImages": _Request.check_images,
    "PublishImage": _Request.publish_image,
    "UnpublishImage": _Request.unpublish_image,
    "RemoveVolume": lambda check, request: check.name("volume", request.name),
    "ListBackups": lambda check, request: check.name("volume", request.volume),
    "RequestBackup": lambda check, request: check.name("volume", request.volume),
}
