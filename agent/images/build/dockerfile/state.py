"""What the instructions of a stage have produced so far."""

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarm.builds.dockerfile.expansion import Expander
from swarm.builds.dockerfile.limits import Budget

from agent.images.build.graph import HistoryEntry, Tree


@dataclass(frozen=True)
class Scope:
    """What an instruction sees outside its stage."""

    build_args: Mapping[str, str]
    context: Tree
    source: Callable[[str], Tree]  # the stage, named context or image of a `from`
    warn: Callable[[str], None]


@dataclass
class State:
    tree: Tree
    platform: str
    config: dict[str, Any]  # its values are replaced, never changed, because stages share them
    escape: str
    budget: Budget
    author: str = ""
    history: list[HistoryEntry] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)  # of ENV and ARG
    arguments: dict[str, None] = field(default_factory=dict)  # the names that ARG declared, in order
    has_command: bool = False  # this stage has a CMD

    def __post_init__(self) -> None:
        self.variables.update(self.environment)
        self.expand = Expander(self.variables, self.escape, self.budget)

    @property
    def environment(self) -> dict[str, str]:
        entries = self.config.get("Env") or ()
        self.budget.spend(sum(map(len, entries)), len(entries))
        return dict(entry.partition("=")[::2] for entry in entries)

    @property
    def directory(self) -> str:
        written = self.config.get("WorkingDir") or "/"
        cleaned = absolute("/", written)
        self.budget.spend(max(0, len(written) - len(cleaned)), 0)  # callers pay for the rest
        return cleaned

    def extend(self, key: str, entries: Mapping[str, Any]) -> None:
        """Adds to a mapping of the configuration, such as its labels."""
        self.config[key] = {**(self.config.get(key) or {}), **entries}
        self.budget.spend(len(self.config[key]))

    def in_shell(self, command: str) -> list[str]:
        shell = self.config.get("Shell") or ["/bin/sh", "-c"]
        self.budget.spend(sum(map(len, shell)), len(shell))
        return [*shell, command]


def absolute(directory: str, path: str) -> str:
    """Resolves `path` against `directory`, and removes `.`, `..` and repeated slashes."""
    return posixpath.normpath(re.sub("^/+", "/", posixpath.join(directory, path)))
