"""Prints the results of commands as tables, JSON or names.

A terminal gets tables with colours, and a pipe gets plain aligned text. If a table is too wide for the terminal,
`tables` drops columns and shortens cells. Pipes and `--no-trunc` always get the whole table.
"""

import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any, TextIO

import typer
from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import visible
lazy from google.protobuf.timestamp_pb2 import Timestamp

from orchestrator.cli.formatting.json_text import json_text
from orchestrator.cli.formatting.tables import Cell, aligned, terminal_table
from orchestrator.wording.words import wrapped
lazy from orchestrator.cli.formatting.records import TemplateRecord, labels_of, of_ours
lazy from orchestrator.cli.formatting.templates import Template, headings_of

_ERASE_LINE = "\r\x1b[K"
# The headings of Docker's fields that are in none of our tables, unless the name in capitals is the heading.
_HEADINGS = {
    "CreatedAt": "CREATED AT", "CreatedSince": "CREATED", "RunningFor": "CREATED", "LocalVolumes": "LOCAL VOLUMES",
    "SharedSize": "SHARED SIZE", "UniqueSize": "UNIQUE SIZE", "VirtualSize": "SIZE", "TotalCount": "TOTAL",
    "TLSStatus": "TLS STATUS", "Self": "", "PluginReference": "TAG",
}  # fmt: skip
LIST_FORMATS = "table|json|full|TEMPLATE"
INSPECT_FORMATS = "full|json|pretty|TEMPLATE"
Stale = Annotated[
    bool,
    typer.Option("--stale", help="Read from any manager's replica; works without a quorum, but may be outdated"),
]


@dataclass
class ListOptions:
    """The flags of all commands that print lists."""

    format: Annotated[str, typer.Option("--format", metavar=LIST_FORMATS, help="Output format")] = "table"
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print ids only")] = False
    no_trunc: Annotated[bool, typer.Option("--no-trunc", help="Do not shorten the output")] = False

    def __post_init__(self) -> None:
        check_format(self.format, ("table", "json", "full"), templates=True)

    @property
    def is_table(self) -> bool:
        """Whether to print the usual table."""
        return self.format == "table" and not self.quiet

    @property
    def is_live(self) -> bool:
        """Whether a person reads the list. First rows then matter more than their order, on which scripts may rely."""
        return self.is_table and is_terminal()


@dataclass
class SwarmListOptions(ListOptions):
    """The flags of commands that list objects of the cluster."""

    stale: Stale = False


@dataclass
class InspectOptions:
    """The flags of all `inspect` commands."""

    format: Annotated[str, typer.Option("--format", "-f", metavar=INSPECT_FORMATS, help="Output format")] = "full"
    pretty: Annotated[bool, typer.Option("--pretty", help="Print human-readable text instead of JSON")] = False
    stale: Stale = False

    def __post_init__(self) -> None:
        check_format(self.format, ("full", "json", "pretty"), templates=True)
        self.pretty = self.pretty or self.format == "pretty"

    @property
    def is_dockers(self) -> bool:
        """Whether to print Docker's fields, if Docker has the kind of object."""
        return "{{" in self.format or (self.format == "json" and not self.pretty)


def check_format(name: str, known: tuple[str, ...] = ("table", "json"), *, templates: bool = False) -> None:
    """Raises a usage error if the format is unknown."""
    if templates and "{{" in name:
        try:
            Template(name)
        except InvalidArgument as error:
            raise typer.BadParameter(str(error), param_hint="'--format'") from error
    elif name not in known:
        hint = " or a template, as in '{{.ID}}'" if templates else ""
        raise typer.BadParameter(f"{name!r} is not one of {', '.join(known)}{hint}", param_hint="'--format'")


def shows(form: str, *paths: str) -> bool:
    """Whether a format may show one of these fields of Docker's, such as `Swarm.Cluster`. Some need further calls.

    A template may show a field if it names the field, or ends a path at an object around it."""
    if "{{" not in form:
        return form == "json"
    steps = [path.split(".") for path in paths]
    around = "|".join(["", *(name for *outer, _ in steps for name in outer)])
    return bool(re.search(rf"\.({'|'.join(each[-1] for each in steps)})|\.({around})(?![.\w])|\$", form, re.IGNORECASE))


def is_terminal(stream: TextIO | None = None) -> bool:
    """Whether the output goes to a terminal that can show colours and replace lines."""
    return (stream or sys.stdout).isatty() and os.environ.get("TERM") != "dumb"


def line(text: str = "") -> None:
    """Prints one line to stdout. Control characters become visible, because the text may come from a container."""
    sys.stdout.write(f"{visible(text)}\n")


def finished_line(text: str) -> None:
    """Prints a line with our own colours, or with data for scripts. Untrusted text in it must be escaped already."""
    sys.stdout.write(f"{text}\n")


def note(text: str) -> None:
    """Prints one line to stderr. It is not part of the result."""
    sys.stdout.flush()
    sys.stderr.write(f"{visible(text)}\n")
    sys.stderr.flush()


def alert(kind: str, text: str) -> None:
    """Prints an error or a warning."""
    long_note(f"{kind}: {text}")


def warn(text: str) -> None:
    alert("Warning", text)


def long_note(text: str) -> None:
    """Prints to stderr. A terminal would break long lines within words, so they are wrapped there."""
    columns = shutil.get_terminal_size().columns if is_terminal(sys.stderr) else sys.maxsize
    with suppress(OSError):  # the error may be that stdout is full or closed
        sys.stdout.flush()
    for whole in visible(text).split("\n"):
        lines = wrapped(whole, columns - 2) if len(whole) > columns else [whole]
        sys.stderr.write("\n  ".join(lines) + "\n")
    sys.stderr.flush()


@contextmanager
def live_line(*, quiet: bool = False) -> Iterator[Callable[[str], None]]:
    """Yields a function that replaces the last line of stderr, but only on a terminal. Erases that line at the end."""
    is_live = not quiet and is_terminal(sys.stderr)

    def show(text: str) -> None:
        if is_live:
            sys.stderr.write(f"{_ERASE_LINE}{text}")
            sys.stderr.flush()

    try:
        yield show
    finally:
        show("")
        is_live = False  # gRPC's thread may still send


def waiting(text: str) -> None:
    """Shows what the command waits for, but only on a terminal."""
    if is_terminal(sys.stderr):
        note(text)


def print_json(value: Any, indent: int | None = 2) -> None:
    finished_line(json_text(value, indent))


def table(columns: Sequence[str], rows: Iterable[Sequence[str | Cell]], *, whole: bool = False) -> None:
    """Prints a table with its headings, even if it has no rows. With `whole`, a narrow terminal does not shorten it."""
    if is_terminal():
        cells = list(map(_visible_cells, rows))
        lines = terminal_table(columns, cells, None if whole else shutil.get_terminal_size().columns)
    else:
        lines = aligned([columns, *map(_visible_texts, rows)])
    finished_line("\n".join(lines))


def table_in_parts(
    columns: Sequence[str], parts: Iterable[Sequence[Sequence[str | Cell]]], *, whole: bool = False
) -> bool:
    """Prints the rows of each part as it comes, for a terminal. Repeats the headings if the columns have to move.

    Returns whether there were any rows."""
    widest: list[list[Cell]] = []  # a row of the longest cells so far, which keeps the columns in place
    last_headings = ""
    for rows in filter(None, parts):
        cells = list(map(_visible_cells, rows))
        widest = [[max(column, key=lambda cell: len(cell.text)) for column in zip(*widest, *cells, strict=True)]]
        width = None if whole else shutil.get_terminal_size().columns
        headings, _, *lines = terminal_table(columns, [*widest, *cells], width)
        finished_line("\n".join(lines if headings == last_headings else [headings, *lines]))
        last_headings = headings
    return bool(widest)


def _visible_cells(row: Sequence[str | Cell]) -> list[Cell]:
    return [_visible(cell if isinstance(cell, Cell) else Cell(cell)) for cell in row]


def _visible_texts(row: Sequence[str | Cell]) -> list[str]:
    texts = [cell if isinstance(cell, str) else cell.text for cell in row]
    return texts if "".join(texts).isprintable() else [_visible(Cell(text)).text for text in texts]


def _visible(cell: Cell) -> Cell:
    """The cell with its control characters made visible, so that a row stays one line."""
    return cell if cell.text.isprintable() else replace(cell, text=visible(cell.text.replace("\n", " ")), short=None)


def _for_reader(text: str) -> str:
    """Escapes control characters if the output is a terminal. Scripts get the exact values of templates."""
    return visible(text) if sys.stdout.isatty() else text


def print_list(
    options: ListOptions,
    columns: Sequence[str],
    items: Sequence[Any],
    *,
    row: Callable[[Any], Sequence[str | Cell]],
    identity: Callable[[Any], str],
    document: Callable[[Any], Any],
    fields: Callable[[Any], Mapping[str, Any]] = lambda _: {},
    headings: Mapping[str, str] | None = None,
) -> None:
    """Prints a list in the format that the flags name. Templates and JSON can use the columns, the `fields`, and the
    whole object. That is the `document`, unless the fields are a record with an object of its own. `headings` are for
    the fields that are not named like their heading."""
    if options.format == "table" and options.quiet:
        for item in items:
            line(identity(item))
    elif options.format == "full":
        print_json([document(item) for item in items])
    elif options.format == "table":
        table(columns, [row(item) for item in items], whole=options.no_trunc)
    else:
        names = [field_name(column) for column in columns]
        records = [_record(names, row(item), fields(item), partial(document, item)) for item in items]
        print_records(options.format, records, {**dict(zip(names, columns, strict=True)), **(headings or {})})


def print_list_in_parts(
    options: ListOptions,
    columns: Sequence[str],
    parts: Iterable[Iterable[Any]],
    *,
    row: Callable[[Any], Sequence[str | Cell]],
    **how: Any,
) -> None:
    """`print_list` for items that come in parts. A table for a terminal does not wait for the later ones."""
    if not options.is_live:
        print_list(options, columns, [item for part in parts for item in part], row=row, **how)
    elif not table_in_parts(columns, ([*map(row, part)] for part in parts), whole=options.no_trunc):
        table(columns, [])


def field_name(column: str) -> str:
    """Docker's field name for a column in templates and JSON: `DESIRED STATE` is `.DesiredState`."""
    if column in ("CONTAINER ID", "NETWORK ID", "IMAGE ID", "VOLUME NAME"):
        column = column.split()[1]
    return "".join(word if word == "ID" else word.capitalize() for word in column.split())


def _record(
    names: Sequence[str], row: Sequence[str | Cell], fields: Mapping[str, Any], document: Callable[[], Any]
) -> TemplateRecord:
    texts = [(cell.text if cell.value is None else cell.value) if isinstance(cell, Cell) else cell for cell in row]
    record = TemplateRecord(
        dict(zip(names, texts, strict=True)), fields.whole if isinstance(fields, TemplateRecord) else document()
    )
    if (labels := labels_of(record.whole)) is not None:
        record["Labels"] = ",".join(f"{key}={value}" for key, value in labels.items())
    record.update(fields)
    return record


def print_records(form: str, records: Iterable[TemplateRecord], headings: Mapping[str, str] | None = None) -> None:
    """Prints one JSON object or one rendered template per record. In a list, which has `headings`, `table TEMPLATE`
    prints a table."""
    if form == "json":
        for record in records:
            print_json(record, indent=None)
        return
    is_table = headings is not None and form.startswith("table ")
    template = Template(form.removeprefix("table ").strip() if is_table else form)
    lines = [template.render(record, visible if is_table else _for_reader) for record in records]
    if not is_table:
        for text in lines:
            finished_line(text)
        return
    columns = headings_of(form.removeprefix("table "), {**_HEADINGS, **(headings or {})})
    rows = [(each.split("\t") + [""] * len(columns))[: len(columns)] for each in lines]
    for text in aligned([columns, *rows]):
        finished_line(text)


def print_document(form: str, document: Mapping[str, Any]) -> None:
    """Prints an object that Docker does not have, as JSON or by a template."""
    if "{{" in form:
        print_records(form, [of_ours(document)])
    else:
        print_json(document)


def since(moment: Timestamp, now: float | None = None) -> float:
    """The seconds from `moment` until now."""
    return (time.time() if now is None else now) - (moment.seconds + moment.nanos / 1e9)
