"""Finds the paths at which a Dockerfile puts the files of its build context. Pure.

It knows nothing about base images, so it leaves out what depends on their working directory or variables.
"""

from collections import ChainMap
from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from posixpath import join
from typing import NamedTuple

from swarm.builds.dockerfile.expansion import Expander
from swarm.builds.dockerfile.instruction import Instruction
from swarm.builds.dockerfile.limits import Budget
from swarm.builds.dockerfile.parsing import Dockerfile
from swarm.builds.patterns import clean

from orchestrator.stacks.model import Build


class _Copy(NamedTuple):
    """One copy of a Dockerfile. Both paths are relative: to the context, and to the image's root."""

    source: PurePosixPath
    destination: PurePosixPath


_UNKNOWN = "\0"  # a value that no path contains
_CONTEXT = frozenset({_Copy(PurePosixPath(), PurePosixPath())})


@dataclass
class _Stage:
    directory: str = ""  # relative while it is unknown
    environment: dict[str, str] = field(default_factory=dict)
    arguments: dict[str, str] = field(default_factory=dict)
    copies: set[_Copy] = field(default_factory=set)


def is_copied(dockerfile: Dockerfile, build: Build, source: str, target: str) -> bool:
    """Whether the image gets the context's directory `source` at `target`. Raises InvalidArgument."""
    budget, top, stages = Budget(), _Stage(), dict[str, _Stage]()
    before_stages = Expander(top.arguments, dockerfile.escape, budget)
    for instruction in dockerfile.arguments:
        top.arguments |= _assigned(instruction, before_stages, build.arguments, {})
    stage = top
    for number, written in enumerate(dockerfile.stages):
        stage = deepcopy(stages.get(before_stages.word(written.start.arguments[0]).lower(), _Stage()))
        for instruction in written.instructions:
            words = Expander(ChainMap(stage.environment, stage.arguments), dockerfile.escape, budget)
            if instruction.name == "ARG":
                stage.arguments |= _assigned(instruction, words, build.arguments, top.arguments)
            elif instruction.name == "ENV":
                stage.environment |= _assigned(instruction, words, {}, {})
            elif instruction.name == "WORKDIR":
                directory = join(stage.directory, words.word(instruction.arguments[0]))
                stage.directory = "" if words.undefined else directory
            elif instruction.name in ("ADD", "COPY") and not instruction.flags.keys() & {"exclude", "parents"}:
                stage.copies |= _copies(instruction, words, stage.directory, stages)
        stages[str(number)] = stages[written.name or str(number)] = stage
        if build.target and written.name == build.target.lower():
            break
    wanted = _Copy(_path(source), PurePosixPath())
    return any(wanted in _moved(copy, _path(target), PurePosixPath()) for copy in stage.copies)


def _assigned(
    instruction: Instruction, words: Expander, given: Mapping[str, str], inherited: Mapping[str, str]
) -> dict[str, str]:
    found = {}
    for name, equals, value in (argument.partition("=") for argument in instruction.arguments):
        if name in given:
            found[name] = given[name]
        elif equals or name in inherited:
            words.undefined.clear()
            expanded = words.word(value) if equals else inherited[name]
            found[name] = _UNKNOWN if words.undefined else expanded
    return found


def _copies(instruction: Instruction, words: Expander, directory: str, stages: Mapping[str, _Stage]) -> set[_Copy]:
    *sources, destination = map(words.word, instruction.arguments)
    destination, origin = join(directory, destination), instruction.flag("from").lower()
    if words.undefined or not destination.startswith("/"):
        return set()
    known = stages.get(origin, _Stage()).copies if origin else _CONTEXT
    return {moved for source in sources for copy in known for moved in _moved(copy, _path(source), _path(destination))}


def _moved(copy: _Copy, old: PurePosixPath, new: PurePosixPath) -> Iterator[_Copy]:
    """What remains of a copy if the directory `old` is copied to `new`."""
    if old.is_relative_to(copy.destination):
        yield _Copy(copy.source / old.relative_to(copy.destination), new)
    elif copy.destination.is_relative_to(old):
        yield _Copy(copy.source, new / copy.destination.relative_to(old))


def _path(text: str) -> PurePosixPath:
    return PurePosixPath(clean(text))
