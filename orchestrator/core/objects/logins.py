"""Checks registry credentials (`Login` objects), and stores those of a service."""

from typing import Any

from swarm.basics.errors import ResourceExhausted
from swarm.specs.images.references import is_registry
from swarm.specs.images.registries import registry_name
from swarm.specs.syntax.checks import check_text, refuse
from swarm.v1 import types_pb2

from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, kinds
from orchestrator.validation.capacity import MAX_LOGINS

MAX_OF_SERVICE = 8  # registries for which a service has a login of its own
MAX_USERNAME = 1 << 10  # characters
MAX_PASSWORD = 16 << 10  # characters; tokens of cloud providers have up to 4,000


def check_registry_name(name: str) -> None:
    if name != registry_name(name) or not is_registry(name):
        raise refuse("name", f"{name!r} is not a registry; write it as HOST.DOMAIN, HOST:PORT or docker.io")


def check_login_spec(spec: types_pb2.LoginSpec) -> None:
    check_text("username", spec.username, maximum=MAX_USERNAME, empty=False)
    if ":" in spec.username:
        raise refuse("username", "must not contain a colon, because registries could not tell it from the password")
    check_text("password", spec.password, maximum=MAX_PASSWORD, empty=False)


def check_login_limit(snapshot: Snapshot, _spec: Any) -> None:
    """Raises ResourceExhausted if there are too many logins for another one."""
    if len(snapshot.table(kinds.LOGIN)) >= MAX_LOGINS:
        raise ResourceExhausted(f"there are {MAX_LOGINS} logins already; remove one with `swarmctl logout REGISTRY`")


def with_service_login(
    snapshot: Snapshot, changes: list[Change], service_id: str, login: types_pb2.LoginSpec
) -> list[Change]:
    """Returns `changes` with one more, which stores a registry login for the service.

    The login replaces the service's earlier one for the same registry. It is stored apart from the service's spec. So a new
    login restarts no task, and a rollback to an image in another registry still finds that registry's login."""
    service_id = service_id or next(
        change.object.id
        for change in changes
        if isinstance(change, Create) and isinstance(change.object, types_pb2.Service)
    )
    before = snapshot.get(kinds.SERVICE_LOGINS, service_id)
    after = types_pb2.ServiceLogins(id=service_id) if before is None else copy_of(before)
    others = [each for each in after.logins if each.name != login.name]
    del after.logins[:]
    after.logins.extend([*others, login][-MAX_OF_SERVICE:])
    if after == before:
        return changes
    return [*changes, Create(after) if before is None else Update(after)]
