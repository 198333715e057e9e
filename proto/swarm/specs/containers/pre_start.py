"""The steps that each task runs before its container. Only stacks set them, so there is no flag."""

import shlex
from collections.abc import Iterable, Mapping

from swarm.specs.containers.task_parts import STEP_FIELDS
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.syntax.checks import check_count, refuse
from swarm.specs.syntax.setting import Setting
from swarm.v1 import types_pb2 as types

MAX_STEPS = 16


class PreStart(Setting):
    title = "Pre-start step"

    def check(self, spec: types.ServiceSpec) -> None:
        check_count("task.pre_start", len(spec.task.pre_start), MAX_STEPS)
        for step in spec.task.pre_start:
            if others := {field.name for field, _ in step.ListFields()} - STEP_FIELDS:
                raise refuse("task.pre_start", f"a step takes {min(others)} from the container; set it there")
            if not step.image and (step.image_digest or step.image_in_swarm):
                raise refuse("task.pre_start", "a step with a digest needs an image")
            _check_volumes(step, volume_mounts(spec.task))

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        for step in spec.task.pre_start:
            image = f"{step.image}@{step.image_digest}" if step.image_digest else step.image
            yield ": ".join(filter(None, (image, " ".join(shlex.join((*step.command, *step.args)).split()))))


def _check_volumes(step: types.ContainerSpec, of_container: list[types.Mount]) -> None:
    """Refuses a pre-start step that uses a volume in a way that the container does not.

    Placement, copies and the rule of a single writer look only at the container's volumes."""
    for mount in step.mounts:
        if mount.type != types.MOUNT_TYPE_VOLUME or not mount.source:
            continue
        if not any(each.source == mount.source and each.read_only <= mount.read_only for each in of_container):
            use = "reads" if mount.read_only else "writes to"
            raise refuse("task.pre_start", f"a step {use} the volume {mount.source}; mount it so in the service too")
