"""Chooses the files of a build: the patterns of `.dockerignore`, and the wildcards of COPY.

Docker has two dialects. In both, `*`, `?` and `[a-z]` match within one name, and `[^a-z]` negates.

* A *pattern list* (`.dockerignore`, `--exclude`, `--parents`) also has `**` for any number of directories, and `!` for
  exceptions. A pattern that matches a directory covers its contents. The last matching pattern counts.
* A *source* of COPY matches name by name, so its `**` is the same as `*`.

Paths are relative to a root directory, which is itself "". Links resolve as if that directory were `/`, so nothing outside
of it is read. RE2 does the matching, in linear time.
"""

import errno
import os
import posixpath
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.text.decoding import decoded, unix_lines

type Entry = tuple[str, os.stat_result]  # a path and its lstat

MAX_PATTERN_LENGTH = 4096
_MAX_LINKS = 40  # followed in one path, as in Linux
_MATCHER_BYTES = 32 << 20  # RE2 allocates only what it needs
# Without a bound for brackets, many unclosed ones would take quadratic time.
_TOKEN = re.compile(r"\*\*/?|\[(?:\\.|[^\\\]]){1,255}+\]|\\.|.", re.DOTALL)
_CLASS_TOKEN = re.compile(r"\\.|.", re.DOTALL)
_BELOW = "(?:/.*)?"


# ------------------------------------------------------------------------------------------------------------------ matching


def ignore_file_names(dockerfile: str) -> tuple[str, ...]:
    """The ignore files of a build. Only the first one that exists counts."""
    return f"{dockerfile}.dockerignore", ".containerignore", ".dockerignore"


def read_ignore_file(data: bytes) -> list[str]:
    """The cleaned patterns. Like paths, they may have any bytes but null. Raises InvalidArgument."""
    text = decoded(data, "the ignore file", "surrogateescape")
    if "\0" in text:
        raise InvalidArgument("the ignore file has a null byte; save it as UTF-8")
    lines = unix_lines(text).split("\n")
    return [_clean_pattern(line) for line in lines if line.strip() and not line.startswith("#")]


def _clean_pattern(line: str) -> str:
    mark = "!" if line.strip().startswith("!") else ""
    path = line.strip().removeprefix(mark).strip()
    return mark + (path and (posixpath.normpath(path).lstrip("/") or "."))


def clean(path: str) -> str:
    """The path relative to the root, without `.` and `..`."""
    return posixpath.normpath(f"/{path}").lstrip("/")


def has_wildcards(source: str) -> bool:
    return any(token[0] in "*?" or (token[0] == "[" and len(token) > 1) for token in _TOKEN.findall(source))


def escape(path: str) -> str:
    """The pattern that matches only this path."""
    return re.sub(r"[*?\[\]\\]", r"\\\g<0>", path)


def _unescape(source: str) -> str:
    return re.sub(r"\\([*?\[\]\\])", r"\1", source)


class PatternList:
    """Patterns that select files, as in a `.dockerignore`.

    Raises InvalidArgument if a pattern is malformed. `origin` names the source of the patterns."""

    def __init__(self, patterns: Sequence[str], origin: str) -> None:
        cleaned = [_clean_pattern(pattern) for pattern in patterns if pattern.strip()]
        if "!" in cleaned:
            raise InvalidArgument(f"the pattern '!' of {origin} is incomplete; add the path to keep")
        if any(len(pattern) > MAX_PATTERN_LENGTH for pattern in cleaned):
            raise InvalidArgument(f"a pattern of {origin} is longer than the limit of {MAX_PATTERN_LENGTH} characters")
        self._positive = [not pattern.startswith("!") for pattern in cleaned]
        self._matching = _matcher(cleaned, lambda pattern: _expression(pattern.removeprefix("!")) + _BELOW, origin)
        self._reaching = _matcher(cleaned, lambda pattern: _parents_expression(pattern.removeprefix("!")), origin)

    def covers(self, path: str) -> bool:
        matches = self._matching(path)
        return self._positive[max(matches)] if matches else False

    def may_differ_below(self, directory: str) -> bool:
        """Whether `covers` may say something else for an entry in the directory than for the directory itself."""
        last, covered = max(self._matching(directory) or [-1]), self.covers(directory)
        return any(number > last and self._positive[number] != covered for number in self._reaching(directory) or ())


class Ignored(PatternList):
    """The patterns of an ignore file."""

    def __init__(self, patterns: Sequence[str]) -> None:
        super().__init__(patterns, "the ignore file")


def _matcher(
    patterns: Sequence[str], translate: Callable[[str], str], origin: str
) -> Callable[[str], list[int] | None]:
    """Returns a function that gives the positions of the patterns that match a path."""
    if not patterns:
        return lambda _: None
    import re2  # slow to import, and many builds have no patterns

    options = re2.Options()
    options.dot_nl, options.log_errors, options.max_mem = True, False, _MATCHER_BYTES
    expressions = re2.Set.FullMatchSet(options)
    for pattern in patterns:
        try:
            expressions.Add(translate(pattern))
        except re2.error:
            raise InvalidArgument(f"the pattern {pattern!r} of {origin} is malformed; check its brackets") from None
    try:
        expressions.Compile()
    except re2.error:
        raise InvalidArgument(f"the patterns of {origin} are too many or too long; use fewer") from None
    match: Callable[[bytes], list[int] | None] = expressions.Match
    return lambda path: match(path.encode(errors="surrogatepass"))


def _expression(pattern: str) -> str:
    tokens = _TOKEN.findall(pattern)
    if tokens[0] == "**" and not has_wildcards(pattern[2:]):  # only then does Docker's `**` also match a part of a name
        return ".*" + "".join(map(_translate, tokens[1:]))
    return "".join(map(_translate, tokens[:-1])) + (".*" if tokens[-1] == "**" else _translate(tokens[-1]))


def _parents_expression(pattern: str) -> str:
    """Matches at least the directories in which the pattern can match something."""
    start, unbounded, _ = pattern.partition("**")
    names = [_name_expression(name) for name in start.split("/")[:-1]] + ([".*"] if unbounded else [])
    return "(?:/".join(names) + ")?" * (len(names) - 1)


def _name_expression(name: str) -> str:
    return "".join(_translate("*" if token == "**" else token) for token in _TOKEN.findall(name))


def _translate(token: str) -> str:
    if token.startswith("**"):
        return "(?:.*/)?"
    if token in ("*", "?"):
        return "[^/]*" if token == "*" else "[^/]"
    if token[0] != "[" or len(token) == 1:  # an unclosed bracket is a literal
        return _literal(token[-1])
    members = _CLASS_TOKEN.findall(token[1:-1].removeprefix("^"))
    inside = "".join("-" if member == "-" else _literal(member[-1]) for member in members)
    return f"[^{inside}/]" if token[1] == "^" else f"[{inside}]"


def _literal(character: str) -> str:
    return f"\\x{{{ord(character):x}}}"


# ------------------------------------------------------------------------------------------------------------------- reading


def follow(root: str, path: str, ignored: PatternList | None = None, visited: list[Entry] | None = None) -> str:
    """Resolves all links in a path, which need not exist. Raises OSError.

    Ignored links count as missing. `visited` receives the files on the way that are not ignored."""
    left, done, links = path.split("/")[::-1], list[str](), 0
    while left:
        name = left.pop()
        if name == "..":
            del done[-1:]
        elif name not in ("", "."):
            done.append(name)
            here = "/".join(done)
            status = lstat(f"{root}/{here}")
            if status is None:
                continue
            if ignored and ignored.covers(here):
                if stat.S_ISLNK(status.st_mode):
                    return here
                continue
            if visited is not None:
                visited.append((here, status))
            if stat.S_ISLNK(status.st_mode):
                if (links := links + 1) > _MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), f"{root}/{clean(path)}")
                target = os.readlink(f"{root}/{here}")  # noqa: PTH115
                done = [] if target.startswith("/") else done[:-1]
                left += target.split("/")[::-1]
    return "/".join(done)


def lstat(path: str) -> os.stat_result | None:
    """The status of a file or link, or None if it does not exist."""
    try:
        return os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None


def is_directory(path: str) -> bool:
    """Whether the path is a directory, and not a link to one."""
    status = lstat(path)
    return status is not None and stat.S_ISDIR(status.st_mode)


def split_wildcards(source: str) -> tuple[str, list[str]]:
    """The path before the first name with a wildcard, and the patterns of the remaining names."""
    names = clean(source).split("/")
    first = next((number for number, name in enumerate(names) if has_wildcards(name)), len(names))
    return _unescape("/".join(names[:first])), names[first:]


def split_parents(source: str) -> tuple[str, PatternList | None]:
    """Splits a source of `--parents` into the source to start from, and what to copy of it (None: everything)."""
    start, pivot, rest = source.partition("/./")
    start, rest = (start, clean(rest)) if pivot else ("", clean(source))
    return start, PatternList([f"\\{rest}" if rest[0] in "! " else rest], "COPY") if rest else None


def expand(root: str, directory: str, names: Sequence[str], ignored: PatternList | None = None) -> list[str]:
    """The paths below a resolved directory that match the patterns name by name. Follows no links. Raises OSError."""
    paths = [directory]
    for name in names:
        matches = _matcher([name], _name_expression, "COPY")
        found = (
            posixpath.join(parent, child)
            for parent in paths
            if is_directory(f"{root}/{parent}")
            for child in sorted(os.listdir(f"{root}/{parent}"))  # noqa: PTH208
            if matches(child)
        )
        paths = [path for path in found if not _is_closed(path, ignored)]
    return paths


def _is_closed(path: str, ignored: PatternList | None) -> bool:
    return ignored is not None and ignored.covers(path) and not ignored.may_differ_below(path)


def walk(
    root: str, directory: str = "", ignored: PatternList | None = None, wanted: PatternList | None = None
) -> Iterator[Entry]:
    """Yields what is below a resolved directory, depth first and sorted. Follows no links. Raises OSError.

    `ignored` applies to paths from the root, `wanted` to paths from the directory. A directory that they leave out still
    appears if something in it does."""

    def children(path: str) -> Iterator[str]:
        prefix = f"{path}/" if path else ""
        return iter([prefix + name for name in sorted(os.listdir(f"{root}/{path}"))])  # noqa: PTH208

    start = len(directory) + 1 if directory else 0
    levels = [children(directory)]
    withheld: list[Entry] = []  # the innermost open directories, if nothing in them was yielded yet
    while levels:
        for path in levels[-1]:
            is_ignored = ignored is not None and ignored.covers(path)
            is_unwanted = wanted is not None and not wanted.covers(path[start:])
            if (is_ignored and _is_closed(path, ignored)) or (
                is_unwanted and wanted is not None and not wanted.may_differ_below(path[start:])
            ):
                continue
            status = os.lstat(f"{root}/{path}")
            if not is_ignored and not is_unwanted:
                if withheld:
                    yield from withheld
                    withheld.clear()
                yield path, status
            elif stat.S_ISDIR(status.st_mode):
                withheld.append((path, status))
            if stat.S_ISDIR(status.st_mode):
                levels.append(children(path))
                break
        else:
            levels.pop()
            del withheld[-1:]


def select(root: Path, patterns: Sequence[str], ignored: Ignored | None = None) -> Iterator[Entry]:  # noqa: C901
    """Lists what the sources of COPY need, with or without `--parents`. Raises OSError, InvalidArgument.

    That is the matches, their contents, their parents, and the links that lead to them. The list is sorted, so a directory
    comes before its files. It does not contain the root."""
    top, found, walked = str(root), dict[str, os.stat_result](), set[str]()

    def reach(path: str) -> str:
        visited: list[Entry] = []
        try:
            return follow(top, path, ignored, visited)
        except OSError as error:
            if error.errno != errno.ELOOP:  # the step that reads a loop of links reports it
                raise
            return visited[-1][0]
        finally:
            for entry in visited:
                add_parents(entry[0])
            found.update(visited)

    def add_parents(path: str) -> None:
        while (path := posixpath.dirname(path)) and path not in found:
            found[path] = os.lstat(f"{top}/{path}")

    def add_contents(source: str, wanted: PatternList | None) -> None:
        start, names = split_wildcards(source)
        for match in expand(top, reach(start), names, ignored):
            directory = reach(match)
            if _is_within(directory, walked) or not is_directory(f"{top}/{directory}"):
                continue
            if directory and _is_closed(directory, ignored):
                continue
            if contents := list(walk(top, directory, ignored, wanted)):
                add_parents(contents[0][0])
                found.update(contents)
            if wanted is None:
                walked.add(directory)

    for pattern in sorted(set(patterns), key=clean):
        add_contents(pattern, None)
        if "**" in pattern or "/./" in pattern:
            add_contents(*split_parents(pattern))
    return iter(sorted(found.items()))


def _is_within(path: str, directories: set[str]) -> bool:
    while path and path not in directories:
        path = posixpath.dirname(path)
    return path in directories
