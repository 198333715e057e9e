"""Decides the changes for creating, updating and removing the objects of all kinds that have no API calls of their own.

`PLAIN` lists these kinds and the additional checks for each.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.any_pb2 import Any as Packed
from swarm.basics.errors import Conflict, InUse, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import unpacked
from swarm.specs.https.console import ENABLE
from swarm.specs.https.routes import route_secrets
from swarm.specs.images.trust import check_rule_name
from swarm.specs.storage.patterns import check_pattern, check_pattern_spec
from swarm.specs.storage.volumes import check_volume_spec
from swarm.specs.syntax.checks import check_labels, check_name
from swarm.v1 import control_pb2
from swarm.v1.types_pb2 import Secret, ServiceSpec
from swarm.v1.users_pb2 import User

from orchestrator.core.identity.users import specs as user_specs
from orchestrator.core.identity.users.logins import disable_user_and_end_credentials
from orchestrator.core.identity.users.rights import users_of
from orchestrator.core.objects import backups, logins, sources, teams
from orchestrator.core.objects import volumes as declarations
from orchestrator.core.objects.in_use import Uses, blocked_rollback_warnings, check_removable
from orchestrator.core.queries.lookup import find
from orchestrator.core.services.secret_variables import check_rotated_secret_variables
from orchestrator.core.store import Change, Create, Kind, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.hidden import copy_missing_hidden_fields, field_values_at
from orchestrator.validation import trust
from orchestrator.validation.files import MAX_CONFIG_BYTES, MAX_OBJECT_NAME, MAX_SECRET_BYTES, check_file_spec
from orchestrator.validation.sources import check_source_spec
from orchestrator.validation.teams import check_team_name, check_team_spec
from orchestrator.validation.users import check_user_name


def _check_nothing(*_: Any) -> None:
    """The default for a check that a kind does not need."""


def _check_name(name: str) -> None:
    check_name("name", name, dots=True, maximum=MAX_OBJECT_NAME)


def _check_trust_rule_limit(snapshot: Snapshot, _spec: Any) -> None:
    trust.check_room(len(snapshot.table(kinds.TRUST_RULE)))


def _check_secret_removal(snapshot: Snapshot, secret: Any) -> None:
    """Raises InUse if backups need the secret, or if a setting of the swarm names it."""
    backups.check_secret_unused_by_backups(snapshot, secret)
    name = secret.spec.name
    if snapshot.cluster is not None and name == snapshot.cluster.spec.console.certificate.name:
        raise InUse(f'secret "{name}" is the certificate of the console; first set up the console without it: {ENABLE}')
    if snapshot.cluster is not None and name == snapshot.cluster.spec.acme.dns_secret:
        command = "swarmctl swarm update --acme-dns-secret ''"
        raise InUse(f'secret "{name}" is used for wildcard certificates; unset it first: {command}')
    if snapshot.cluster is not None and name == snapshot.cluster.spec.proxy.address_secret:
        advice = "unset it first: swarmctl swarm update --proxy-address-secret ''"
        raise InUse(f'secret "{name}" is used for the floating address; {advice}')


@dataclass(frozen=True)
class Checks:
    """The checks for one kind, in addition to those of labels. Each raises a SwarmError."""

    name: Callable[[str], None] = _check_name
    spec: Callable[[Any], None] = _check_nothing  # takes the spec of a request
    creation: Callable[[Snapshot, Any], None] = _check_nothing  # takes the spec of a new object
    completion: Callable[[Snapshot, Any], None] = _check_nothing  # fills in a new object's fields outside its spec
    update: Callable[[Snapshot, Any, Any], None] = _check_nothing  # takes the stored spec and the new one
    removal: Callable[[Snapshot, Any], None] = _check_nothing  # takes the object to remove
    dependents: Callable[[Snapshot, Any], Sequence[Any]] = lambda *_: ()  # the objects that are removed with it
    filters: Mapping[str, Callable[[Any, str], bool]] = field(default_factory=dict)  # in addition to id, name and label


PLAIN: dict[Kind[Any], Checks] = {
    kinds.SECRET: Checks(
        spec=check_file_spec(1, MAX_SECRET_BYTES),
        update=backups.check_secret_still_opens_backups,
        removal=_check_secret_removal,
    ),
    kinds.TRUST_RULE: Checks(check_rule_name, spec=trust.check_rule, creation=_check_trust_rule_limit),
    kinds.CONFIG: Checks(spec=check_file_spec(0, MAX_CONFIG_BYTES)),
    kinds.VOLUME: Checks(
        spec=check_volume_spec,
        creation=declarations.check_new,
        update=declarations.check_update,
        removal=declarations.check_removal,
    ),
    kinds.VOLUME_PATTERN: Checks(
        check_pattern,
        spec=check_pattern_spec,
        creation=declarations.check_new_pattern,
        update=lambda snapshot, _, spec: backups.check_backup_secret(snapshot, spec.backups),
    ),
    kinds.SOURCE: Checks(
        spec=check_source_spec,
        creation=sources.check_new,
        completion=sources.set_owning_team,
        update=sources.check_update,
    ),
    kinds.TEAM: Checks(
        check_team_name,
        spec=check_team_spec,
        creation=teams.check_new,
        update=teams.check_update,
        removal=user_specs.check_team_has_no_users_or_groups,
    ),
    kinds.LOGIN: Checks(logins.check_registry_name, spec=logins.check_login_spec, creation=logins.check_login_limit),
    kinds.USER: Checks(
        check_user_name,
        spec=user_specs.check_user_spec,
        creation=user_specs.check_teams_exist,
        update=lambda snapshot, _, spec: user_specs.check_teams_exist(snapshot, spec),
    ),
    kinds.PROVIDER: Checks(
        spec=user_specs.check_provider_spec,
        creation=user_specs.check_teams_exist,
        update=user_specs.check_provider_update,
        dependents=users_of,
    ),
}


def create_object(snapshot: Snapshot, kind: Kind[Any], spec: Packed, *, ids: IdSource) -> list[Change]:
    """Checks the spec, and creates an object of this kind. Raises InvalidArgument, AlreadyExists."""
    created = kind.message(id=ids(), spec=unpack_spec(kind, spec))
    if kind.versioned:
        created.number = 1
    _check_spec(kind, created.spec)
    PLAIN[kind].creation(snapshot, created.spec)
    PLAIN[kind].completion(snapshot, created)
    return [Create(created)]


def update_object(
    snapshot: Snapshot, kind: Kind[Any], request: control_pb2.UpdateObjectRequest, *, ids: IdSource
) -> list[Change]:
    """Checks the new spec, and updates an object of this kind.

    Raises NotFound if there is no such object, Conflict if the request refers to an outdated version of it, and InvalidArgument
    if the spec is invalid or has another name."""
    stored = find(snapshot, kind, request.reference)
    name = stored.spec.name
    if snapshot.table(kind).is_outdated(stored):
        raise Conflict(f'{kind.name} "{name}" has a newer version than {stored.id}; use its name instead of that id')
    if request.version != stored.meta.version:
        raise Conflict(
            f'{kind.name} "{name}" changed since it was read (it is at version {stored.meta.version}, not '
            f"{request.version}); read it again and repeat"
        )
    changed = copy_of(stored)
    changed.spec.CopyFrom(unpack_spec(kind, request.spec))
    copy_missing_hidden_fields(changed, stored)
    if changed.spec.name != name:
        raise InvalidArgument(f'name: {kind.name} "{name}" cannot be renamed; create another')
    _check_spec(kind, changed.spec)
    PLAIN[kind].update(snapshot, stored.spec, changed.spec)
    if field_values_at(changed, kind.versioned) != field_values_at(stored, kind.versioned):
        changed.id, changed.number = ids(), stored.number + 1
        changed.ClearField("meta")
        return [Create(changed)]
    return [Update(changed)] if changed != stored else []


def update_object_for_user(
    snapshot: Snapshot, kind: Kind[Any], request: control_pb2.UpdateObjectRequest, *, ids: IdSource
) -> list[Change]:
    """The changes for a user's request to update an object.

    Unlike `update_object`, it also checks that a secret's new content is valid for the services that get it as an
    environment variable. The deployment of a stack may change those services too, so it makes that check itself."""
    changes = update_object(snapshot, kind, request, ids=ids)
    for change in changes:
        if isinstance(change, Create) and isinstance(change.object, Secret):
            check_rotated_secret_variables(snapshot, change.object.spec)
    return changes


def removal_warnings(snapshot: Snapshot, kind: Kind[Any], obj: Any) -> Iterator[str]:
    """Yields a warning if a service could no longer roll back after the removal of this object."""
    if STACK_LABEL not in obj.spec.labels:  # the releases of a stack keep its own objects
        yield from blocked_rollback_warnings(
            snapshot, f'{kind.name} "{obj.spec.name}"', _make_uses_object_predicate(snapshot, kind, obj)
        )


def _make_uses_object_predicate(snapshot: Snapshot, kind: Kind[Any], obj: Any) -> Uses:
    """A function that says whether a service's spec uses any version of the object."""
    keys = {(kind, version.id) for version in snapshot.table(kind).versions(obj.spec.name)}

    def uses(spec: ServiceSpec) -> bool:
        named = [
            *kinds.references_in_task_spec(spec.task),
            *((kinds.SECRET, each) for each in route_secrets(spec.routes)),
        ]
        return any((of, each.id) in keys if each.id else (of, each.name) == (kind, obj.spec.name) for of, each in named)

    return uses


def remove_object(snapshot: Snapshot, kind: Kind[Any], obj: Any) -> list[Change]:
    """Removes all versions of an object, and the objects that depend on it.

    Raises InUse if a service uses the object, or an unfinished update or release may need it. The kind's `removal` check may
    also refuse the removal."""
    versions, uses = snapshot.table(kind).versions(obj.spec.name), _make_uses_object_predicate(snapshot, kind, obj)
    check_removable(snapshot, f'{kind.name} "{obj.spec.name}"', uses, obj.spec.labels.get(STACK_LABEL, ""))
    PLAIN[kind].removal(snapshot, obj)
    return [Remove(*kinds.key_of(each)) for each in (*versions, *PLAIN[kind].dependents(snapshot, obj))]


def remove_object_for_user(snapshot: Snapshot, kind: Kind[Any], obj: Any, *, force: bool) -> list[Change]:
    """The changes for a user's request to remove an object.

    Without `force`, a user from an identity provider is only disabled. After a removal, the next login would create
    that user again."""
    if isinstance(obj, User) and obj.HasField("account") and not force:
        return disable_user_and_end_credentials(snapshot, obj)
    return remove_object(snapshot, kind, obj)


def unpack_spec(kind: Kind[Any], spec: Packed) -> Any:
    wanted = kind.message.DESCRIPTOR.fields_by_name["spec"].message_type
    if not spec.Is(wanted):
        raise InvalidArgument(f"spec: a {kind.name} needs a {wanted.name}, not {spec.TypeName() or 'nothing'}")
    return unpacked(spec)


def _check_spec(kind: Kind[Any], spec: Any) -> None:
    PLAIN[kind].name(spec.name)
    check_labels("labels", spec.labels)
    PLAIN[kind].spec(spec)
