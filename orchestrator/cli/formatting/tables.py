"""Formats tables for a terminal, with colours, and fits them to its width.

If a table is too wide, these steps shorten it, in this order and only until it fits:

1. Use the short form of names.
2. Leave out empty columns.
3. Leave out columns that other commands or columns show too.
4. Cut the longest cells and mark them with `…`.

Error messages are never cut. They continue on further lines of their column, or below their row if the column is too narrow.
"""

import sys
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

lazy from rich.console import Console
lazy from rich.text import Text

from orchestrator.wording.words import wrapped

GAP = 3  # spaces between the columns of a table
EXPLANATIONS = ("ERROR", "WHY NOT", "DETAILS")  # a table has at most one of these columns
MIN_EXPLANATION = 30  # characters; the minimum width of the column, so that it stays readable
MIN_CELL = 8  # characters; the minimum length of a shortened cell
INDENT = "  "  # precedes an explanation below its row
# Less important columns, in the order in which they are left out.
DISPENSABLE = (
    "ENGINE VERSION", "DESIRED STATE", "UPDATED", "SCOPE", "DRIVER", "ADDRESS", "MODE", "CREATED",
    "MEM %", "PIDS", "TARGET",
)  # fmt: skip
IDS = ("ID", "CONTAINER ID", "NETWORK ID", "IMAGE ID")  # never shortened
NAMES = ("NAME", "NAMES", "TASK", "HOSTNAME", "VOLUME NAME", "REPOSITORY")  # shortened last, because users copy them


@dataclass(slots=True)
class Cell:
    """A cell's text and its style in a terminal (a style of rich). Plain output uses only the text."""

    text: str
    style: str = ""
    short: str | None = None  # replaces the text if the terminal is too narrow
    value: str | None = None  # replaces the text in templates and JSON


def text_of(cell: str | Cell) -> str:
    return cell if isinstance(cell, str) else cell.text


type Rows = Sequence[Sequence[Cell]]


def terminal_table(columns: Sequence[str], rows: Rows, width: int | None) -> list[str]:
    """The lines of a table, with styles. `width`: of the terminal; None: as wide as the table is."""
    below: list[str] = [""] * len(rows)
    style_below = "dim" if "DETAILS" in columns else "red"
    if width is not None:
        columns, rows, below = _fitted(columns, rows, width)
    widths = column_widths(columns, rows)
    position = _explanation(columns)
    if width is not None and position is not None:
        widths[position] = min(widths[position], width - _total(widths) + widths[position])
    console = Console(file=sys.stdout, force_terminal=True, highlight=False)

    def show(row: Sequence[Cell]) -> None:
        shown = Text()
        # Omit trailing spaces, because they could wrap to a second line in a narrow terminal.
        last = max((number for number, cell in enumerate(row) if cell.text.strip()), default=0)
        for number, cell in enumerate(row[: last + 1]):
            shown.append(cell.text, cell.style)
            shown.append(" " * (widths[number] - len(cell.text) + GAP) if number < last else "")
        console.print(shown, soft_wrap=True)

    with console.capture() as captured:
        show([Cell(name, "bold") for name in columns])
        for row, explanation in zip(rows, below, strict=True):
            for part in _folded(row, widths):
                show(part)
            if not explanation:
                continue
            for text in wrapped(explanation, (width or 0) - len(INDENT)):
                console.print(Text(INDENT + text, style_below), soft_wrap=True)
    return captured.get().splitlines()


def _explanation(columns: Sequence[str]) -> int | None:
    """The position of the column with explanations."""
    return next((position for position, name in enumerate(columns) if name in EXPLANATIONS), None)


def _fitted(all_columns: Sequence[str], all_rows: Rows, width: int) -> tuple[list[str], list[list[Cell]], list[str]]:  # noqa: C901
    """Columns and rows that fit into `width`, and the text to print below each row."""
    columns, rows = list(all_columns), [list(row) for row in all_rows]
    below = [""] * len(rows)

    def excess() -> int:
        widths = column_widths(columns, rows)
        position = _explanation(columns)
        if position is not None:
            words = (word for row in rows for word in row[position].text.split())
            widths[position] = min(widths[position], max(MIN_EXPLANATION, *map(len, words), 0))
        return _total(widths) - width

    def leave_out(position: int) -> list[Cell]:
        del columns[position]
        return [row.pop(position) for row in rows]

    for position in range(len(columns)):
        if excess() <= 0:
            return columns, rows, below
        for row in rows:
            short = row[position].short
            row[position] = row[position] if short is None else replace(row[position], text=short)
    for position in reversed(range(len(columns))):
        if excess() > 0 and rows and not any(row[position].text for row in rows):
            leave_out(position)
    for name in DISPENSABLE[:2]:
        if excess() > 0 and name in columns:
            leave_out(columns.index(name))
    explanation = _explanation(columns)
    if excess() > 0 and explanation is not None:
        below = [cell.text for cell in leave_out(explanation)]
    for name in DISPENSABLE[2:]:
        if excess() > 0 and name in columns:
            leave_out(columns.index(name))
    for kept in ((*IDS, *NAMES), IDS):
        _shorten(columns, rows, excess(), kept)
    return columns, rows, below


def _shorten(columns: Sequence[str], rows: list[list[Cell]], excess: int, kept: Sequence[str]) -> None:
    """Cuts the cells of the widest columns but `kept`, until `excess` characters are saved or nothing more can be."""
    widths = column_widths(columns, rows)
    able = [number for number, name in enumerate(columns) if name not in kept]
    while excess > 0 and able:
        widest = max(able, key=lambda number: widths[number])
        if widths[widest] <= max(MIN_CELL, len(columns[widest])):
            able.remove(widest)
            continue
        widths[widest] -= 1
        excess -= 1
    for row in rows:
        for number, cell in enumerate(row):
            if len(cell.text) > widths[number]:
                row[number] = replace(cell, text=cell.text[: widths[number] - 1] + "…")


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + GAP * (len(widths) - 1)


def _folded(row: Sequence[Cell], widths: Sequence[int]) -> Iterator[list[Cell]]:
    """A row as several lines, if its explanation is wider than the column."""
    parts = [
        _wrapped(cell.text, width) if len(cell.text) > width else [cell.text]
        for cell, width in zip(row, widths, strict=True)
    ]
    for number in range(max(map(len, parts))):
        yield [
            replace(cell, text=part[number] if number < len(part) else "")
            for cell, part in zip(row, parts, strict=True)
        ]


def _wrapped(text: str, width: int) -> list[str]:
    """Wraps the text, and keeps words whole, because a broken name cannot be copied."""
    return textwrap.wrap(text, max(width, 1), break_on_hyphens=False, break_long_words=False) or [""]


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """The lines of a plain table. Each column is as wide as its widest cell."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [(" " * GAP).join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]


def column_widths(columns: Sequence[str], rows: Sequence[Sequence[Cell]]) -> list[int]:
    return [max(len(name), *(len(row[number].text) for row in rows), 0) for number, name in enumerate(columns)]
