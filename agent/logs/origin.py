"""The origin of log lines, for log servers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarm.specs.log_drivers import attributes, tag_values
from swarm.specs.templates import Values, expanded, values_of
from swarm.v1 import types_pb2 as types

SHORT_ID = 12  # characters, as Docker shows ids


@dataclass(frozen=True)
class Origin:
    """The container of one task. `attributes` are the labels and variables that the options `labels` and `env`
    select."""

    task_id: str
    name: str  # web.1.TASK-ID
    image: str
    tag: str
    attributes: Mapping[str, str] = field(default_factory=dict)


def origin_of(task: types.Task, spec: types.ServiceSpec, node: types.NodeDescription) -> Origin:
    """Raises InvalidArgument if the tag has a placeholder that does not exist."""
    container, options = spec.task.container, spec.task.log.options
    common = values_of(task, spec, node)
    name = common.plain[".Task.Name"]
    values = tag_values(task.id, name, container.image)
    chosen = attributes(options, container.labels, container.env)
    tag = expanded(options["tag"] or "{{.ID}}", Values({**common.plain, **values}, common.labels))
    return Origin(task.id, name, container.image, tag, chosen)
