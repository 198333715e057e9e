"""Detects changes that users make to a stack while a deployment is built, rehearsed or waits for approval. Pure.

The deployment's release would undo those changes. So each request records its *base*: a checksum of each service's
spec.
"""

from collections.abc import Iterable
from copy import deepcopy
from zlib import crc32

from swarm.basics.clock import seconds_of
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_AUTOMATIC_ROLLBACK, StackRequest
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.store import Snapshot
from orchestrator.features.delivery.releases.contents import by_name, capture_stack
from orchestrator.features.delivery.releases.scope import services_deployed_by
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_outcome


def record_spec_checksums(snapshot: Snapshot, name: str, request: StackRequest) -> None:
    request.ClearField("base")
    request.base.update(_spec_checksums(capture_stack(snapshot, name).services))


def services_changed_since_request(
    snapshot: Snapshot, request: StackRequest, stack: Stack, *, prune: bool
) -> list[str]:
    """Returns the names of the services that users have changed since the request recorded their checksums in `base`.

    It checks the services of `stack`, or with `prune` all services. Changes by earlier requests and automatic rollbacks
    are ignored."""
    if not request.base:
        return []
    running = capture_stack(snapshot, stack.name).services
    current, released = _spec_checksums(running), dict(request.base)
    for release in snapshot.releases.of_stack(stack.name):
        # What had ended before the request is in its base. If a service has that spec again, a user has returned to it.
        is_recent = not has_outcome(release) or seconds_of(release.meta.updated_at) >= seconds_of(request.created_at)
        if is_recent and (release.source == RELEASE_SOURCE_AUTOMATIC_ROLLBACK or 0 < release.request < request.number):
            released |= _spec_checksums(
                spec for spec in release.contents.services if spec.name in services_deployed_by(release)
            )
    wanted = by_name(stack, "service")
    for spec in running:
        if spec.name in wanted and spec.name in stack.uncounted:
            spec.mode.CopyFrom(wanted[spec.name].mode)  # the release keeps a count that its files do not state
    unscaled = _spec_checksums(running)

    def has_changed(name: str) -> bool:
        return {current.get(name), unscaled.get(name)}.isdisjoint((request.base.get(name), released.get(name)))

    return list(filter(has_changed, sorted({*wanted, *(current if prune else ())})))


def _spec_checksums(specs: Iterable[ServiceSpec]) -> dict[str, int]:
    found = {}
    for spec in map(deepcopy, specs):
        spec.task.force_update, spec.maintenance = 0, False  # no release undoes a restart or this switch
        found[spec.name] = crc32(spec.SerializeToString(deterministic=True))
    return found
