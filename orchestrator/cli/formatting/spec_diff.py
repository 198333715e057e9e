"""Prints the differences between two service specs, and their effect on the tasks."""

from collections.abc import Iterable, Iterator, Mapping

from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.wording import words
from orchestrator.wording.spec_diff import Difference, differences, effects

_COLOURS = {"-": "\x1b[31m", "+": "\x1b[32m", "~": "\x1b[33m"}


def print_differences(old: types.ServiceSpec, new: types.ServiceSpec, names: Mapping[str, str]) -> None:
    lines = list(signed_lines(differences(old, new, names)))
    for line in lines or ("No difference",):
        output.finished_line(line)


def signed_lines(found: Iterable[Difference]) -> Iterator[str]:
    """Lines that begin with -, + or ~, in colour on a terminal."""
    colours = _COLOURS if output.is_terminal() else {}
    for title, before, after, changed in found:
        for sign, texts in (("-", before), ("+", after), ("~", changed)):
            for text in texts:
                shown = words.visible(f"{sign} {title}: {text}")
                yield f"{colours[sign]}{shown}\x1b[0m" if colours else shown


def print_preview(old: types.ServiceSpec, response: control.UpdateServiceResponse, names: Mapping[str, str]) -> None:
    """Prints what a dry run of an update would change."""
    print_differences(old, response.service.spec, names)
    output.line()
    for text in effects(response.preview):
        output.line(text)
    output.note("Nothing was changed: this was a dry run")
