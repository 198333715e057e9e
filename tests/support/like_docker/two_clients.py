"""Runs the same reading command through `docker` and through `swarmctl`, and names the fields in which they differ.

The fields are those that Docker's client prints as JSON. One template shows them all, both plain and as JSON.
"""

import dataclasses
import json
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

Run = Callable[[Sequence[str]], str | None]  # the output of a command, or None if it fails
Path = tuple[str | int, ...]
Values = dict[tuple[str, str], str]  # by the name of the field and the action that printed it
ROWS, HEADINGS = "rows", "headings"  # differences that are not about one field
MISSING = "(missing)"
_BETWEEN, _END = "<|>", "<;>"
_AGE = re.compile(r"(?i)\d+ (second|minute)s?|less than a second|about a minute")
_MAPS = ("Labels", "Options", "Attributes", "Containers", "Networks", "Ports", "Sysctls", "Runtimes", "Details", "Data")


class Difference(NamedTuple):
    field: str  # without indexes and keys, as in `.Endpoint.Ports.PublishedPort`
    detail: str


@dataclasses.dataclass(frozen=True)
class Clients:
    docker: Run
    swarmctl: Run
    _untyped: set[str] = dataclasses.field(
        default_factory=set
    )  # the fields that Docker's templates lack under that name

    def compare_object(self, words: Sequence[str]) -> Iterator[Difference]:
        """For a command that prints one object, such as `service inspect web`."""
        documents = [_object(self._dockers([*words, "--format", form])) for form in ("json", "{{json .}}")]
        paths = {path for each in documents for path, _ in _leaves(each)}
        ours = {key.lower() for key in _object(self.swarmctl([*words, "--format", "json"]) or "{}")}
        lacking = {path for path in paths if str(path[0]).lower() not in ours}
        yield from (Difference(_name(path), f"{' '.join(words)} lacks it") for path in lacking)
        self._find_untyped(words, sorted(paths - lacking, key=str))
        typed = [path for path in paths - lacking if _name(path) not in self._untyped]
        assert 2 * len(typed) > len(paths), f"docker {' '.join(words)} refuses most of its fields"
        actions = [(_name(path), form % _expression(path)) for path in typed for form in ("%s", "json %s")]
        yield from self._compared(words, lambda run: _printed(run, words, actions) | _in_json(run, words))

    def _find_untyped(self, words: Sequence[str], paths: Sequence[Path]) -> None:
        """Docker's client fails at a field that only the JSON has, or drops the types of all values in that template."""
        paths = [path for path in paths if _name(path) not in self._untyped]
        form = '{{printf "%T" .}}' + "".join(f"{{{{{_expression(path)}}}}}" for path in paths)
        text = self.docker([*words, "--format", form])
        if not paths or (text is not None and not text.startswith("map[")):
            return
        if len(paths) == 1:
            self._untyped.add(_name(paths[0]))
        else:
            self._find_untyped(words, paths[: len(paths) // 2])
            self._find_untyped(words, paths[len(paths) // 2 :])

    def compare_list(self, words: Sequence[str], key: str) -> Iterator[Difference]:
        """For a command that prints rows. The template `key` tells them apart."""
        first, *_ = self._dockers([*words, "--format", "json"]).splitlines()
        fields = [f".{name}" for name in json.loads(first)]
        yield from self._compared(words, lambda run: _cells(run, words, key, fields))

    def compare_columns(self, words: Sequence[str]) -> Iterator[Difference]:
        """Our usual table must have the columns of Docker's."""
        theirs, ours = (_headings(run(words)) for run in (self.docker, self.swarmctl))
        if missing := [each for each in theirs if each not in ours]:
            yield Difference(HEADINGS, f"{' '.join(words)} lacks {missing}")

    def _dockers(self, words: Sequence[str]) -> str:
        found = self.docker(words)
        assert found, f"docker {' '.join(words)} shows nothing"
        return found

    def _compared(self, words: Sequence[str], read: Callable[[Run], Values]) -> Iterator[Difference]:
        """Docker reads before and after us. Ages, and values that changed meanwhile, may differ in their digits."""
        before, ours, after = read(self.docker), read(self.swarmctl), read(self.docker)
        rows = {row for name, row in before.keys() ^ ours.keys() if name == ROWS}
        for place in before.keys() & after.keys():
            theirs, own = {before[place], after[place]}, ours.get(place, MISSING)
            if own == MISSING and place[1].rpartition(" of ")[2] in rows:
                continue
            if len(theirs) > 1 or _AGE.search(own):
                theirs, own = set(map(_form_of, theirs)), _form_of(own)
            if own not in theirs:
                yield Difference(
                    place[0], f"{' '.join(words)}: {place[1]} is {ours.get(place, MISSING)!r}, not {before[place]!r}"
                )
        if rows:
            yield Difference(ROWS, f"{' '.join(words)}: only one client shows {sorted(rows)}")


def _object(text: str) -> Any:
    found = json.loads(text)
    return found[0] if isinstance(found, list) else found


def _form_of(value: str) -> str:
    return re.sub(r"[0-9.]+", "0", _AGE.sub("a while", value))


def _leaves(value: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _leaves(each, (*path, key))
    elif value is not None:
        yield path, value


def _steps(path: Path) -> Iterator[tuple[str | int, bool]]:
    """Each step, and whether it is a field rather than an index or the key of a map."""
    for outer, step in zip(("", *path), path, strict=False):
        yield step, isinstance(step, str) and step.isidentifier() and outer not in _MAPS


def _name(path: Path) -> str:
    return "".join(f".{step}" for step, is_field in _steps(path) if is_field)


def _expression(path: Path) -> str:
    found = ""
    for step, is_field in _steps(path):
        found = f"{found}.{_in_go(str(step))}" if is_field else f"(index {found} {json.dumps(step)})"
    return found


def _in_go(name: str) -> str:
    return "ID" if name == "Id" else name[0].upper() + name[1:]


def _printed(run: Run, words: Sequence[str], actions: Sequence[tuple[str, str]]) -> Values:
    text = run([*words, "--format", "".join(f"{{{{{action}}}}}{_BETWEEN}" for _, action in actions)])
    assert text is not None, f"{' '.join(words)} refuses the template"
    return dict(zip(actions, text.split(_BETWEEN)[:-1], strict=True))


def _in_json(run: Run, words: Sequence[str]) -> Values:
    """The values of the format `json` that are not empty."""
    document = _object(run([*words, "--format", "json"]) or "{}")
    return {(_name(path), f"JSON's {path}"): repr(value) for path, value in _leaves(document) if value}


def _cells(run: Run, words: Sequence[str], key: str, fields: Sequence[str]) -> Values:
    """Each field of each row, plain and in the format `json`, and the heading of each field."""
    actions = [key, *(f"{{{{{field}}}}}" for field in fields)]
    text = run([*words, "--format", _BETWEEN.join(actions) + _END])
    assert text is not None, f"{' '.join(words)} lacks one of {fields}"
    found: Values = {}
    names = [row.strip("\n").split(_BETWEEN) for row in text.split(_END)[:-1]]
    documents = map(json.loads, (run([*words, "--format", "json"]) or "").splitlines())
    for (name, *cells), document in zip(names, documents, strict=True):
        found[ROWS, name] = ""
        for field, cell in zip(fields, cells, strict=True):
            found[field, f"{field} of {name}"] = _in_order(field, cell)
            found[field, f"JSON's {field} of {name}"] = _in_order(
                field, repr(document.get(field[1:], MISSING)).strip("'")
            )
    table = run([*words, "--format", "table " + r"\t".join(actions[1:])])
    found[HEADINGS, "the table"] = str(_headings(table))
    return found


def _headings(table: str | None) -> list[str]:
    return re.split("  +", (table or MISSING).splitlines()[0].strip())


def _in_order(field: str, cell: str) -> str:
    """Docker's client lists these in any order."""
    return ",".join(sorted(cell.split(","))) if field in (".Labels", ".Networks", ".Mounts") else cell
