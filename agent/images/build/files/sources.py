"""Lists what a COPY or ADD reads."""

import os
import posixpath
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from swarm.basics.errors import NotFound
from swarm.builds import patterns
from swarm.builds.patterns import Entry, PatternList

from agent.images.build.graph import Context, Copy, Download, Selection, Text, Tree


@dataclass(frozen=True)
class Match:
    """A file or directory that a source names."""

    name: str  # before links were followed
    path: str  # on the host, without links
    status: os.stat_result
    excluded: PatternList | None = None
    wanted: PatternList | None = None

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    def contents(self) -> Iterator[Entry]:
        """What is copied of a directory, with parents first."""
        return patterns.walk(self.path, "", self.excluded, self.wanted) if self.is_directory else iter(())


def matches(operation: Copy, selection: Selection, root: Path) -> Iterator[Match]:
    """Yields the files and directories that a source of a copy names.

    A wildcard may match nothing. Raises NotFound if any other source is missing, InvalidArgument, OSError."""
    if isinstance(selection.tree, Download | Text):  # the name of their one file is no pattern
        yield existing(root, selection.tree.name)
        return
    hint = hint_for(selection.tree, climbs=selection.climbs)
    excluded = PatternList(operation.excludes, "--exclude") if operation.excludes else None
    source, wanted = selection.pattern, None
    if operation.parents:
        whole, wildcards = patterns.split_wildcards(source)
        if not wildcards:
            _check_without_following(root, whole, source, hint=hint)
        source, wanted = patterns.split_parents(source)
    start, wildcards = patterns.split_wildcards(source)
    first = existing(root, start, hint=hint)
    paths = patterns.expand(str(root), patterns.follow(str(root), start), wildcards) if wildcards else [start]
    for path in paths:
        match = existing(root, path, hint=hint) if wildcards else first
        if match.is_directory or not (wanted or (wildcards and excluded and excluded.covers(match.name))):
            yield Match(match.name, match.path, match.status, excluded, wanted)


def only_directory(operation: Copy, root: Path) -> Match | None:
    """The match of an operation with one source, if that is exactly one directory. Raises like `matches`."""
    (selection,) = operation.sources
    found = list(islice(matches(operation, selection, root), 2))
    return found[0] if len(found) == 1 and found[0].is_directory else None


def hint_for(tree: Tree, *, climbs: bool = False) -> str:
    """What follows "not found" if a file of this tree is missing."""
    if not isinstance(tree, Context):
        return ""
    if climbs:
        return " in the build context, which `..` cannot leave; choose a context that contains the file"
    return " in the build context; check the path, and that .dockerignore does not exclude it"


def existing(root: Path, path: str, *, hint: str = "") -> Match:
    """The match for a path that must exist, with its links followed. Raises NotFound, OSError."""
    resolved = patterns.follow(str(root), path)
    status = patterns.lstat(f"{root}/{resolved}")
    if status is None:
        raise _not_found(path, resolved, hint)
    return Match(posixpath.basename(path), f"{root}/{resolved}".rstrip("/"), status)


def _check_without_following(root: Path, path: str, source: str, *, hint: str) -> None:
    """Raises NotFound unless the path exists without following links after `/./`.

    `--parents` follows links only before `/./`, so a path through a later link would silently copy nothing."""
    start = patterns.split_wildcards(patterns.split_parents(source)[0])[0]
    below = posixpath.join(patterns.follow(str(root), start), path.removeprefix(start).lstrip("/"))
    parent = posixpath.dirname(below)
    if patterns.follow(str(root), parent) != parent or patterns.lstat(f"{root}/{below}") is None:
        raise _not_found(path, path, hint)


def _not_found(path: str, resolved: str, hint: str) -> NotFound:
    link = "" if resolved == path else f' (the target of "/{path}")'
    return NotFound(f'"/{resolved}"{link}: not found{hint}')
