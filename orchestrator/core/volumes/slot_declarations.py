"""Applies a stack file's settings for copies and backups to the volumes of new slots, such as `data-{{.Task.Slot}}`."""

import random
from collections.abc import Iterator

from swarm.basics.ids import id_source
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.slot_volumes import for_slot, template_of
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import source_of
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import Service, Volume

from orchestrator.core.store import Change, Create, Snapshot, kinds
from orchestrator.core.store.states import is_wanted


def declare_slot_volumes(snapshot: Snapshot, service: Service) -> Iterator[Change]:
    """Creates the missing `Volume` objects of a service that has a volume for each slot.

    They get the settings of the first slot's `Volume`, so none is created if that one is missing. The slots that
    autoscaling may add are included."""
    spec, volumes = service.spec, snapshot.table(kinds.VOLUME)
    for template in sorted({source_of(spec, mount) for mount in volume_mounts(spec.task) if "{{" in mount.source}):
        first = volumes.by_name(in_slot(template, spec.name, 1))
        if first is None or template_of(first.spec) != template:
            continue
        used = {task.slot for task in snapshot.tasks.of_service(service.id) if task.slot and is_wanted(task)}
        for slot in sorted(used.union(range(1, most_replicas(spec) + 1))):
            made = for_slot(first.spec, template, slot)
            if volumes.by_name(made.name) is None:
                yield Create(Volume(id=id_source(random.Random(f"{first.id} {slot} {snapshot.index}"))(), spec=made))
