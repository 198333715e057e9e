"""What team members see: the objects of their teams, and enough of the swarm and its nodes to deploy.

Reads run on `visible_snapshot(snapshot, caller)`, in which the objects of others do not exist. So lists, lookups and
their error messages need no code for teams. A kind that is not named here is empty for members.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from operator import attrgetter
from typing import Any

from google.protobuf.field_mask_pb2 import FieldMask
from swarm.basics.errors import InvalidArgument
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer
from swarm.specs.teams.ownership import name_matcher, owns_domain, prefixes_of
from swarm.v1.types_pb2 import Cluster, Image, Node, Service

from orchestrator.core.images import catalog
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Kind, Snapshot, kinds
from orchestrator.core.teams.images import owns_image

# The name that decides which team owns an object.
OWNED_BY_NAME: Mapping[Kind[Any], Callable[[Any], str]] = {
    **dict.fromkeys(
        (kinds.SERVICE, kinds.REVISION, kinds.NETWORK, kinds.VOLUME, kinds.SECRET, kinds.CONFIG, kinds.STACK),
        attrgetter("spec.name"),
    ),
    kinds.SOURCE: attrgetter("spec.name"),
    kinds.VOLUME_PATTERN: attrgetter("spec.name"),
    kinds.TASK: attrgetter("service_name"),
    kinds.RELEASE: attrgetter("stack"),
    kinds.RELEASE_FILE: attrgetter("stack"),
}

_MIN_ID = 6  # characters; a shorter name may begin an id by chance

_PUBLIC_FIELDS = {
    Cluster: """id meta feature_level ca.certificate_pem spec.name spec.default_registry spec.safe_updates
        spec.task_history_limit spec.encryption.enabled spec.proxy.constraints spec.proxy.access_log spec.acme.directory
        spec.console.domain spec.team_limits spec.patch_layers spec.proxy.addresses""",
    Node: """id meta spec status role manager behind_nat description.hostname description.address description.os
        description.architecture description.resources description.engine_version description.engine_labels
        description.feature_level""",
}


def visible_snapshot(snapshot: Snapshot, caller: Peer) -> Snapshot:
    """The part of the state that the caller may see.

    The result is only for reading. Responses must pass its cluster and its nodes through `hide_private_fields`."""
    return VisibilityFilter(snapshot, caller).view() if is_team_member(caller) else snapshot


def is_hidden_from(snapshot: Snapshot, caller: Peer, reference: str) -> bool:
    """Whether a name, a domain or the beginning of an id refers to an object that is hidden from the caller.

    The audit log uses this."""
    if not is_team_member(caller) or not reference:
        return False
    if (owner := snapshot.teams.owner_of(reference)) is not None:  # also for removed services, which still have logs
        return owner.spec.name not in caller.teams

    def has_object_in(state: Snapshot) -> bool:
        named = (state.table(kind).named(reference) for kind in OWNED_BY_NAME)
        by_id = (state.table(kind).with_id_prefix(reference) for kind in OWNED_BY_NAME if len(reference) >= _MIN_ID)
        of_task = state.services.named(reference.rpartition(".")[0])
        return bool(any(named) or of_task or state.services.with_domain(reference) or any(by_id))

    return has_object_in(snapshot) and not has_object_in(visible_snapshot(snapshot, caller))


def visible_routed_services(snapshot: Snapshot, caller: Peer) -> Sequence[Service]:
    """The services with routes that the caller may see. Team members do not see the route of the console."""
    return (
        visible_snapshot(snapshot, caller).services.routed()
        if is_team_member(caller)
        else services_with_routes(snapshot)
    )


def visible_service_ids(snapshot: Snapshot, caller: Peer, ids: Sequence[str]) -> Sequence[str] | None:
    """Filters `ids` down to the services that a team member may see, or returns None if that leaves none.

    Empty `ids` mean all services. For a caller who is not a team member, `ids` is returned unchanged."""
    if not is_team_member(caller):
        return ids
    services = visible_snapshot(snapshot, caller).services
    return [id_ for id_ in ids or services.ids() if id_ in services] or None


def hide_private_fields(objects: Iterable[Cluster | Node], caller: Peer) -> None:
    """Clears all but the public fields of the objects if the caller is a team member.

    Most of the cleared fields would reveal the volumes, containers or certificates of other owners."""
    if not is_team_member(caller):
        return
    for obj in objects:
        whole = deepcopy(obj)
        obj.Clear()
        FieldMask(paths=_PUBLIC_FIELDS[type(obj)].split()).MergeMessage(whole, obj)


class VisibilityFilter:
    """Filters one snapshot down to the objects that one caller may see."""

    def __init__(self, snapshot: Snapshot, caller: Peer) -> None:
        self._snapshot, self._caller = snapshot, caller
        self._teams = snapshot.teams.specs_of_teams(caller.teams)
        self._owns = name_matcher(prefix for team in self._teams for prefix in prefixes_of(team))

    def sees(self, type_: str, name: str) -> bool:
        """Whether the caller sees the subject of an event or of a problem in `status`, even if it is not stored."""
        if not is_team_member(self._caller):
            return True
        if type_ == kinds.IMAGE.name:
            return self._owns_image(name)
        if type_ in ("certificate", kinds.SITE_CERTIFICATE.name):
            return any(owns_domain(team, name) for team in self._teams)
        return kinds.KINDS.get(type_) in OWNED_BY_NAME and bool(self._owns(name))

    def view(self) -> Snapshot:
        """The snapshot without the objects that the caller may not see."""
        snapshot, owns = self._snapshot, self._owns
        shared = {name for team in self._teams for name in team.networks}

        def owned_by(name_of: Callable[[Any], str]) -> Callable[[Any], object]:
            return lambda obj: owns(name_of(obj))

        tests: dict[Kind[Any], Callable[[Any], object]] = {kind: owned_by(name) for kind, name in OWNED_BY_NAME.items()}
        tests[kinds.NETWORK] = lambda each: owns(each.spec.name) or each.spec.name in shared or each.spec.ingress
        tests[kinds.TEAM] = lambda team: team.spec.name in self._caller.teams
        tests[kinds.IMAGE] = self._sees_image
        whole: tuple[Kind[Any], ...] = (kinds.CLUSTER, kinds.NODE, kinds.SITE_CERTIFICATE)
        tables = {kind: snapshot.table(kind).only(test) for kind, test in tests.items()}
        return Snapshot(snapshot.index, tables | {kind: snapshot.table(kind) for kind in whole})

    def _sees_image(self, image: Image) -> bool:
        names = [each.name for each in image.names] or [catalog.name_used_by_revision_or_release(self._snapshot, image)]
        return any(map(self._owns_image, names))

    def _owns_image(self, name: str) -> bool:
        try:
            return any(owns_image(self._snapshot, team, name) for team in self._teams)
        except InvalidArgument:  # it has no name
            return False
