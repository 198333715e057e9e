"""The origin of log lines, for log servers."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarm.specs.containers.log_drivers import attributes, tag_values
from swarm.specs.templates import SAMPLE, Values, expanded
from swarm.v1.containers_pb2 import LocalContainer

SHORT_ID = 12  # characters, as Docker shows ids


@dataclass(frozen=True)
class LogOrigin:
    """One container. `attributes` are the labels and variables that the options `labels` and `env`
    select."""

    container_id: str
    name: str  # for a task: web.1.TASK-ID
    image: str
    tag: str
    attributes: Mapping[str, str] = field(default_factory=dict)


def origin_of(container: LocalContainer, placeholders: Values) -> LogOrigin:
    """How log servers get to know the container: its tag and attributes.

    `placeholders` are those of its service, if it has one. Placeholders without a value are empty."""
    spec, options = container.spec.task.container, container.spec.task.log.options
    values = dict.fromkeys(SAMPLE.plain, "") | dict(placeholders.plain)
    values |= tag_values(container.id, container.name, container.image)
    tag = expanded(options.get("tag") or "{{.ID}}", Values(values, placeholders.labels))
    chosen = attributes(options, spec.labels, container.environment or spec.env)
    return LogOrigin(container.id, container.name, container.image, tag, chosen)
