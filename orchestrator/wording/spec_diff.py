"""The differences between two service specs, in the terms of `inspect --pretty`, and their effect on the tasks.

Diffs end up in the logs of CI. So they name variables without their values, and hide free text that may contain a password.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from google.protobuf.message import Message
from swarm.basics.names import some_of, task_name
from swarm.specs.containers.settings import CONTAINER, Environment
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.services import SECTIONS
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording import words

MAX_NAMED = 20  # tasks that are listed by name
MIN_PASSWORD = 4  # characters; shorter values, such as 1 or on, occur in any text
HIDDEN = "(hidden: it may contain a password)"
_COMMANDS = frozenset({"Entrypoint", "Args", "Health check", "Readiness check", "Pre-start step"})  # titles
_WITH_OPTIONS = frozenset({"Label", "Labels", "Log driver", "Mount"})
_CREDENTIAL = re.compile(r"pass|secret|token|auth|key\b|://[^/\s]*@", re.IGNORECASE)


class Difference(NamedTuple):
    """A setting that changed. `before` has only the old values, `after` only the new ones."""

    title: str
    before: list[str]
    after: list[str]
    changed: Sequence[str] = ()  # what differs, if its values are hidden


def differences(
    old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str], private: Iterable[str] = ()
) -> Iterator[Difference]:
    """The settings in which two specs differ.

    `names` maps the ids of the objects in the specs to their names. `private`: further values that must not appear."""
    entries = [entry for spec in (old, new) for each in containers_of(spec.task) for entry in each.env]
    own = (entry.partition("=")[2] for entry in (*entries, *old.clone.env, *new.clone.env))
    values = [value for value in (*own, *private) if len(value) >= MIN_PASSWORD]
    for section in SECTIONS:
        for setting in section.settings:
            if not setting.title:
                continue
            title = f"{section.title}: {setting.title}" if section.title and section is not CONTAINER else setting.title
            if isinstance(setting, Environment):
                yield from _of_variables(title, old.task.container, new.task.container)
                continue
            before, after = list(setting.show(old, names)), list(setting.show(new, names))
            if before == after:
                continue
            gone = [text for text in before if text not in after]
            fresh = [text for text in after if text not in before]
            if gone or fresh:
                before, after = gone, fresh
            if any(_may_have_password(setting.title, text, values) for text in (*before, *after)):
                yield Difference(title, [], [], [HIDDEN])  # both sides, because the old password may be unknown
            else:
                yield Difference(title, before, after)


def difference_lines(found: Iterable[Difference]) -> Iterator[str]:
    """Writes the differences as lines, such as `Replicas: 2 → 5`."""
    for title, old, new, hidden in found:
        if old or new:
            yield f"{title}: {', '.join(old) or 'none'} → {', '.join(new) or 'none'}"
        if hidden:
            yield f"{title} changes: {', '.join(hidden)}"


def task_spec(revision: types.ServiceRevision) -> types.ServiceSpec:
    """The part of the spec that revisions track: replicas, labels and ports change without one."""
    return types.ServiceSpec(name=revision.spec.name, task=revision.spec.task)


def _may_have_password(title: str, text: str, values: Iterable[str]) -> bool:
    if title in _WITH_OPTIONS:
        text = " ".join(re.findall(r"(?<!\S)[^\s=]+=.*", text, re.DOTALL))
    elif title not in _COMMANDS:
        return False
    return bool(_CREDENTIAL.search(text)) or any(value in text for value in values)


def _of_variables(title: str, old: types.ContainerSpec, new: types.ContainerSpec) -> Iterator[Difference]:
    before, after = _variables(old), _variables(new)
    if before != after:
        changed = [name for name in after if name in before and before[name] != after[name]]
        yield Difference(title, sorted(before.keys() - after.keys()), sorted(after.keys() - before.keys()), changed)
    elif old.env != new.env:
        yield Difference(title, [], [], ["(their order)"])


def _variables(container: types.ContainerSpec) -> dict[str, tuple[str, str | None]]:
    """The value of each variable, and the version of its secret."""
    versions = {each.target: each.id for each in container.secret_variables}
    return {name: (value, versions.get(name)) for name, _, value in (entry.partition("=") for entry in container.env)}


def changed_fields(old: Message, new: Message, prefix: str = "") -> Iterator[str]:
    """Names the fields that differ. For changes that `inspect --pretty` does not show, such as network aliases."""
    for field in old.DESCRIPTOR.fields:
        before, after = getattr(old, field.name), getattr(new, field.name)
        if before != after and isinstance(before, Message):
            yield from changed_fields(before, after, f"{prefix}{field.name}.")
        elif before != after:
            yield f"{prefix}{field.name}"


def effects(preview: control.UpdatePreview) -> Iterator[str]:
    """What happens to the tasks."""
    if preview.replaced:
        yield f"Replaces {_named(preview.replaced)}"
    if preview.removed:
        yield f"Stops {_named(preview.removed)}"
    if preview.added:
        yield f"Adds {words.plural(preview.added, 'task')}"
    if not (preview.replaced or preview.removed or preview.added):
        yield "Leaves all tasks as they are"


def _named(tasks: Sequence[types.Task]) -> str:
    names = [task_name(task.service_name, task.slot, task.node_id) for task in tasks]
    return f"{words.plural(len(tasks), 'task')}: {some_of(names, MAX_NAMED)}"
