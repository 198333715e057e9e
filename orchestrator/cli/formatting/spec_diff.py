"""Shows the differences between two service specs, in the terms of `inspect --pretty`, and their effect on the tasks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from swarm.names import some_of, task_name
from swarm.specs.containers import CONTAINER
from swarm.specs.services import SECTIONS
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output, words

MAX_NAMED = 20  # tasks that are listed by name
_COLOURS = {"-": "\x1b[31m", "+": "\x1b[32m"}


class Difference(NamedTuple):
    """A setting that changed. `before` has only the old values, `after` only the new ones."""

    title: str
    before: list[str]
    after: list[str]


def differences(old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str]) -> Iterator[Difference]:
    """`names` maps the ids of the objects in the specs to their names."""
    for section in SECTIONS:
        for setting in section.settings:
            if not setting.title:
                continue
            before, after = list(setting.show(old, names)), list(setting.show(new, names))
            if before != after:
                title = (
                    f"{section.title}: {setting.title}" if section.title and section is not CONTAINER else setting.title
                )
                gone = [text for text in before if text not in after]
                fresh = [text for text in after if text not in before]
                yield Difference(title, gone, fresh) if gone or fresh else Difference(title, before, after)


def print_differences(old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str]) -> None:
    lines = list(shown_differences(old, new, names))
    for line in lines or ("No difference",):
        output.finished_line(line)


def shown_differences(old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str]) -> Iterator[str]:
    """Lines that begin with - or +, in red and green on a terminal."""
    colours = _COLOURS if output.is_terminal() else {}
    for title, before, after in differences(old, new, names):
        for sign, texts in (("-", before), ("+", after)):
            for text in texts:
                shown = words.visible(f"{sign} {title}: {text}")
                yield f"{colours[sign]}{shown}\x1b[0m" if colours else shown


def print_preview(old: types.ServiceSpec, response: control.UpdateServiceResponse, names: Mapping[str, str]) -> None:
    """The response to a dry run."""
    print_differences(old, response.service.spec, names)
    output.line()
    for text in effects(response.preview):
        output.line(text)
    output.note("Nothing was changed: this was a dry run")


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
