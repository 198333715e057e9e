"""Turns the copies and backups of a name such as `data-{{.Task.Slot}}` into one declaration for each slot. Pure.

Each of them has a label with the common name. So a deployment changes all of them, and a new slot gets the same settings.
"""

import re
from copy import deepcopy

from swarm.basics.names import SLOTS_LABEL
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import VolumeSpec


def for_slot(model: VolumeSpec, template: str, slot: int) -> VolumeSpec:
    """The declaration of one slot, with the settings of `model`. The only placeholder of `template` is that of the slot."""
    made = deepcopy(model)
    made.name, made.labels[SLOTS_LABEL] = in_slot(template, "", slot), template
    return made


def template_of(spec: VolumeSpec) -> str:
    """The common name. Empty unless `for_slot` has made the declaration."""
    return spec.labels.get(SLOTS_LABEL, "")


def is_named_by(name: str, template: str) -> bool:
    """Whether some slot gets the volume of this name."""
    if "{{" not in template:
        return name == template
    digits = re.findall("[0-9]+", name)
    # The template may have digits of its own next to the placeholder.
    slots = {int(run[start : start + size]) for run in digits for start in range(len(run)) for size in range(1, 7)}
    return any(in_slot(template, "", slot) == name for slot in slots)
