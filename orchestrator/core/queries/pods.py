"""Finds pods: a service of a stack and its *sidecars*, which share its network namespace and run as one unit with it.

The *main* service decides how many pods there are, where they run and when they are replaced. Its sidecars follow:

* Each task of the main service lists the revisions of its sidecars (`Task.sidecars`). It is ready only while its
  sidecars are. So the code for endpoints and updates need not know of pods.
* Each task of a sidecar names the task that it belongs to (`Task.partner_id`), and has its slot and its node.

Nothing stores which services form a pod; it follows from their specs. A sidecar that is in no pod is *loose*: it has
replicas and updates of its own, and joins any task of the other service.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.templates import in_service
from swarm.v1.types_pb2 import Service, ServiceRevision, Task

from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.store.objects import copy_of
from orchestrator.core.store.service_table import ServiceTable
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.task_table import slot_key


class Pod(NamedTuple):
    main: Service
    sidecars: Sequence[Service]

    @property
    def services(self) -> Sequence[Service]:
        return (self.main, *self.sidecars)


# Each round asks for these, and the tables seldom change.
_PODS: WeakKeyDictionary[ServiceTable, Mapping[str, Pod]] = WeakKeyDictionary()


def pods_of(snapshot: Snapshot) -> Mapping[str, Pod]:
    """All pods, by the id of each of their services."""
    if (found := _PODS.get(snapshot.services)) is None:
        pods = filter(None, (pod_of(snapshot, each.id) for each in snapshot.services.sidecars()))
        found = _PODS[snapshot.services] = {service.id: pod for pod in pods for service in pod.services}
    return found


def pod_of(snapshot: Snapshot, service_id: str) -> Pod | None:
    """The pod of a main service or of a sidecar. None if the service is in no pod.

    Unlike `pods_of`, this does not compute all pods, because the deployment of a stack calls it after each write."""
    if (pods := _PODS.get(snapshot.services)) is not None:
        return pods.get(service_id)
    if (main := _main_or_self(snapshot.services, service_id)) is None:
        return None
    sidecars = []
    for sidecar in sorted(snapshot.services.using_network_of(main.spec.name), key=lambda each: each.spec.name):
        with suppress(Exception):  # `raise_suppressed_pod_error` raises it again
            if _belongs_to_pod(sidecar, main):
                sidecars.append(sidecar)
    pod = Pod(main, sidecars)
    return pod if sidecars and any(each.id == service_id for each in pod.services) else None


def sidecars_of(snapshot: Snapshot, service_id: str) -> Sequence[Service]:
    """The sidecars of a service. Empty unless it is the main service of a pod."""
    pod = pod_of(snapshot, service_id)
    return pod.sidecars if pod is not None and pod.main.id == service_id else ()


def main_service_of(snapshot: Snapshot, service_id: str) -> Service | None:
    """The main service of a sidecar's pod. None unless the service is a sidecar in a pod."""
    pod = pod_of(snapshot, service_id)
    return pod.main if pod is not None and pod.main.id != service_id else None


def raise_suppressed_pod_error(snapshot: Snapshot, service_id: str) -> None:
    """Repeats the test of whether the service belongs to a pod, and lets any exception from it propagate.

    `pod_of` suppresses such an exception, so that one broken spec does not affect other services, and users can still
    correct it.
    """
    if (main := _main_or_self(snapshot.services, service_id)) is not None:
        for sidecar in snapshot.services.using_network_of(main.spec.name):
            if service_id in (main.id, sidecar.id):
                _belongs_to_pod(sidecar, main)


def _main_or_self(services: ServiceTable, service_id: str) -> Service | None:
    """The service whose network namespace this one shares, or the service itself if it has its own.

    None if either service does not exist, or if this one is being removed."""
    if (service := services.get(service_id)) is None or service.removing:
        return None
    return services.by_name(partner) if (partner := partner_of(service.spec.task)) else service


def _belongs_to_pod(sidecar: Service, main: Service) -> bool:
    """Whether the sidecar forms a pod with `main`.

    Both must be in one stack, and the sidecar must ask for exactly one task beside each task of `main`."""
    own, other = sidecar.spec, main.spec
    if not own.labels.get(STACK_LABEL) or own.labels[STACK_LABEL] != other.labels.get(STACK_LABEL):
        return False
    if sidecar.stopped or sidecar.HasField("canary") or main.removing or partner_of(other.task):
        return False
    if mode_name(own) == mode_name(other) == "global":
        return set(own.task.placement.constraints) == set(other.task.placement.constraints)
    is_replicated = mode_name(own) == mode_name(other) == "replicated"
    return is_replicated and own.mode.replicated.replicas == other.mode.replicated.replicas


def is_update_waiting_or_paused(sidecar: Service) -> bool:
    """Whether the sidecar's update waits or is paused, so that new pods must not get its current revision yet."""
    return sidecar.waiting or is_paused(sidecar)


def sidecar_revisions_of(snapshot: Snapshot, task: Task) -> dict[str, ServiceRevision]:
    """The revisions of the sidecars that run beside this main task (`Task.sidecars`), by the ids of their services."""
    return {revision.service_id: revision for revision in filter(None, map(snapshot.revisions.get, task.sidecars))}


def next_sidecar_revision_ids(snapshot: Snapshot, service_id: str, old: Task | None, *, is_update: bool) -> list[str]:
    """The ids of the sidecars' revisions (`Task.sidecars`) for the task that replaces `old`.

    A restart keeps the revisions of `old`. Only an update takes new ones, as it does for the main container."""
    listed = {} if old is None else sidecar_revisions_of(snapshot, old)
    revision_ids = []
    for sidecar in sidecars_of(snapshot, service_id):
        if sidecar.id in listed and (is_update_waiting_or_paused(sidecar) or not is_update):
            revision_ids.append(listed[sidecar.id].id)
        elif not sidecar.waiting:
            revision_ids.append(sidecar.revision_id)
    return revision_ids


def sidecar_task(snapshot: Snapshot, service_id: str, partner: Task) -> Task | None:
    """The task of the sidecar `service_id` that belongs to the main task `partner`, even if it has exited.

    Tasks that are marked for shutdown are ignored. None if the sidecar has no other task for `partner`."""
    tasks = reversed(snapshot.tasks.in_slot(service_id, slot_key(partner)))
    return next((task for task in tasks if task.partner_id == partner.id and is_wanted(task)), None)


def merged_pod_revision(revision: ServiceRevision, sidecars: Iterable[ServiceRevision]) -> ServiceRevision:
    """The revision with the mounts, constraints, platforms and reservations of these sidecars merged into it.

    The scheduler uses the result to place the pod as one task."""
    if not (specs := [each.spec for each in sidecars]):
        return revision
    whole = copy_of(revision)
    task = whole.spec.task
    for spec in specs:
        task.reservations.nano_cpus += spec.task.reservations.nano_cpus
        task.reservations.memory_bytes += spec.task.reservations.memory_bytes
        task.reservations.generic.extend(spec.task.reservations.generic)
        task.reservations.shared.extend(spec.task.reservations.shared)
        own, other = task.placement, spec.task.placement
        own.constraints.extend([each for each in other.constraints if each not in own.constraints])
        if common := [each for each in other.platforms if each in own.platforms or not own.platforms]:
            del own.platforms[:]
            own.platforms.extend(common)
        for mount in spec.task.container.mounts:
            added = task.container.mounts.add()
            added.CopyFrom(mount)
            added.source = in_service(mount.source, spec.name)
    return whole


def revision_with_all_sidecars(snapshot: Snapshot, task: Task) -> ServiceRevision | None:
    """The task's revision, merged with those of all its service's sidecars, even of those that will start later."""
    revision, listed = snapshot.revisions.get(task.revision_id), sidecar_revisions_of(snapshot, task)
    sidecars = sidecars_of(snapshot, task.service_id)
    return revision and merged_pod_revision(
        revision, (listed.get(each.id) or snapshot.revisions[each.revision_id] for each in sidecars)
    )


def revision_with_listed_sidecars(snapshot: Snapshot, task: Task) -> ServiceRevision | None:
    """The task's revision, merged with the revisions of the sidecars that the task lists (`Task.sidecars`)."""
    revision = snapshot.revisions.get(task.revision_id)
    return revision and merged_pod_revision(revision, sidecar_revisions_of(snapshot, task).values())
