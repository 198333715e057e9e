"""The generic calls serve the kinds of `objects.plain`. This module checks the caller's rights, and lists the objects."""

from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.packing import packed
from swarm.identity.authorization import ActionTarget, authorize
from swarm.rpc.servers import current_peer
from swarm.v1 import control_pb2

from orchestrator.api.listing import matching, page
from orchestrator.api.lists import COMMON_FILTERS, by_name
from orchestrator.core.objects.plain import PLAIN
from orchestrator.core.store import Kind, Snapshot, kinds
from orchestrator.core.store.hidden import without_hidden_fields


def called(method: str, name: str) -> Kind[Any]:
    """The kind with this name, if the caller may use `method` on it. Raises InvalidArgument, PermissionDenied."""
    kind = next((kind for kind in PLAIN if kind.name == name), None)
    if kind is None:
        known = ", ".join(kind.name for kind in PLAIN) or "none"
        raise InvalidArgument(f"kind: {name!r} has no plain calls; the kinds that have are: {known}")
    authorize(current_peer(), f"/swarm.v1.Control/{method}", ActionTarget(name))
    return kind


def file_kind(name: str) -> Kind[Any]:
    """The kind of a file in a stack. Deploying it needs no right to call `CreateObject`. Raises InvalidArgument."""
    if name not in ("secret", "config"):
        raise InvalidArgument(f"kind: {name[:80]!r} is neither secret nor config")
    return kinds.KINDS[name]


def list_objects(
    snapshot: Snapshot, kind: Kind[Any], request: control_pb2.ListRequest
) -> control_pb2.ListObjectsResponse:
    table = snapshot.table(kind)
    current = (obj for obj in table if not table.is_outdated(obj))
    found = matching(current, request.filters, {**COMMON_FILTERS, **PLAIN[kind].filters})
    objects, token = page(found, by_name, request.page_size, request.page_token)
    return control_pb2.ListObjectsResponse(
        objects=[packed(without_hidden_fields(obj, listed=True)) for obj in objects], next_page_token=token
    )
