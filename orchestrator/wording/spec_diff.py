"""The differences between two service specs, in the terms of `inspect --pretty`, and their effect on the tasks.

Diffs end up in the logs of CI. Any value may be a password, so they only name variables, labels and options, and only say
that a command has changed.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import NamedTuple

from google.protobuf.message import Message
from swarm.basics.names import some_of, task_name
from swarm.specs.containers.files import Files
from swarm.specs.containers.settings import CONTAINER, Environment
from swarm.specs.services import SECTIONS
from swarm.specs.syntax.setting import Pairs
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording import words

MAX_NAMED = 20  # tasks that are listed by name
HIDDEN = "(hidden: it may contain a password)"
_COMMANDS = frozenset(  # titles
    {"Entrypoint", "Args", "Health check", "Readiness check", "Pre-start step", "Pre-stop", "Pre-stop URL"}
)
_LABELS = frozenset({"Label", "Labels"})  # titles


class Difference(NamedTuple):
    """A setting that changed. `before` has only the old values, `after` only the new ones."""

    title: str
    before: list[str]
    after: list[str]
    changed: Sequence[str] = ()  # what differs, if its values are hidden


def differences(old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str]) -> Iterator[Difference]:
    """The settings in which two specs differ. `names` maps the ids of the objects in the specs to their names."""
    masked_old, masked_new = _masked(old), _masked(new)
    for section in SECTIONS:
        for setting in section.settings:
            before, after = list(setting.show(old, names)), list(setting.show(new, names))
            title = f"{section.title}: {setting.title}" if section.title and section is not CONTAINER else setting.title
            if isinstance(setting, Environment):
                yield from _of_variables(title, old.task.container, new.task.container)
            elif before == after or not setting.title:
                continue
            elif setting.title in _COMMANDS:
                yield Difference(title, [], [], [HIDDEN])
            elif isinstance(setting, Pairs) and setting.title in _LABELS:
                yield _compare_keys(title, setting.value(old) or {}, setting.value(new) or {})
            else:
                shown = [*setting.show(masked_old, names), *setting.show(masked_new, names)]
                found = _compare_texts(title, before, after, dict(zip([*before, *after], shown, strict=True)))
                if isinstance(setting, Files):
                    found = found._replace(changed=[f"{each} (other content)" for each in found.changed])
                yield found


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


def replaced_by(
    revision: types.ServiceRevision, revisions: Iterable[types.ServiceRevision]
) -> types.ServiceRevision | None:
    """The revision that was current before `revision`, if it is still kept. After a rollback that is not the previous number.

    Earlier releases did not record it, so their revisions are compared with the previous number."""
    number = revision.replaced_number or revision.number - 1
    return next((each for each in revisions if each.number == number), None)


def _masked(spec: types.ServiceSpec) -> types.ServiceSpec:
    """A copy without the values of the options of its log driver and its volumes, and without the ids of its files."""
    masked = deepcopy(spec)
    for options in (masked.task.log.options, *(mount.volume.spec.options for mount in masked.task.container.mounts)):
        options.update(dict.fromkeys(options, "…"))
    for file in (*masked.task.container.secrets, *masked.task.container.configs):
        file.ClearField("id")
    return masked


def _compare_texts(title: str, before: list[str], after: list[str], masked: Mapping[str, str]) -> Difference:
    """Compares the lines of one setting. `masked` says how to show each of them."""
    gone = [masked[text] for text in before if text not in after]
    fresh = [masked[text] for text in after if text not in before]
    if not (gone or fresh):  # only their order differs
        return Difference(title, [masked[text] for text in before], [masked[text] for text in after])
    changed = [text for text in fresh if text in gone]
    gone, fresh = ([text for text in side if text not in changed] for side in (gone, fresh))
    return Difference(title, gone, fresh, changed)


def _compare_keys(title: str, before: Mapping[str, object], after: Mapping[str, object]) -> Difference:
    changed = sorted(key for key in after if key in before and before[key] != after[key])
    return Difference(title, sorted(set(before) - set(after)), sorted(set(after) - set(before)), changed)


def _of_variables(title: str, old: types.ContainerSpec, new: types.ContainerSpec) -> Iterator[Difference]:
    before, after = _variables(old), _variables(new)
    if before != after:
        yield _compare_keys(title, before, after)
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
