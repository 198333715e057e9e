"""The screen of `swarmctl watch`: a table of services, nodes, tasks or problems that follows the swarm."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import ClassVar, Protocol

from rich.text import Text
from swarm.errors import SwarmError
from textual import work
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import DataTable, Footer, Input, Static

from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.formatting.words import shorten, visible
from orchestrator.cli.watching.logs import LogScreen
from orchestrator.cli.watching.source import COLUMNS, MAX_ROWS, Look, Row, Wanted, summary

VIEWS = tuple(COLUMNS)
MAX_CELL, MAX_LAST_CELL = 30, 200  # characters; the line below the table shows a problem in full


class Source(Protocol):
    def look(self, wanted: Wanted) -> Look: ...

    def close(self) -> None: ...


class Table(DataTable[Text]):
    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "select_cursor", "Open")]


class WatchApp(App[None]):
    """`command` returns the command line of another `swarmctl` command. `shell` runs one with the whole terminal."""

    CSS = """
    #summary, #tabs { height: 1; }
    #tabs { margin-bottom: 1; }
    DataTable { height: 1fr; scrollbar-size-horizontal: 0; }
    #detail { height: auto; max-height: 4; color: $text-error; }
    #filter { height: 1; border: none; padding: 0; display: none; }
    """
    ENABLE_COMMAND_PALETTE = False
    BINDINGS: ClassVar[list[BindingType]] = [
        *(Binding(str(number), f"view('{view}')", view, show=False) for number, view in enumerate(VIEWS, 1)),
        Binding("l", "logs", "Logs"),
        Binding("s", "shell", "Shell"),
        Binding("slash", "filter", "Filter"),
        Binding("o", "sort", "Sort"),
        Binding("escape", "leave", "Back"),
        Binding("q", "quit", "Quit"),
    ]

    def __init__(
        self,
        source: Source,
        command: Callable[..., Sequence[str]],
        shell: Callable[[Sequence[str]], None],
        *,
        interval: float = 2.0,
    ) -> None:
        super().__init__(ansi_color=True)
        self.animation_level = "none"  # for slow connections
        self._source = source
        self._command = command
        self._shell = shell
        self._interval = interval
        self._wanted = Wanted(VIEWS[0])
        self._look: Look | None = None
        self._looking = False
        self._sort: dict[str, int] = {}  # by view: the number of the column
        self._reverse = False

    def compose(self) -> ComposeResult:
        self._summary = Static("Asking the managers…", id="summary")
        self._tabs = Static(id="tabs")
        self._table = Table(cursor_type="row")
        self._detail = Static(id="detail")
        self._field = Input(placeholder="Show only lines with this text; Enter keeps it, Esc ends it", id="filter")
        yield from (self._summary, self._tabs, self._table, self._detail, self._field)
        yield Footer(show_command_palette=False)

    def on_mount(self) -> None:
        self.set_interval(self._interval, self._refresh)
        self._switch(self._wanted)
        self._table.focus()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """The keys belong to the table. Other screens have their own."""
        return len(self.screen_stack) == 1 or f"action_{action}" not in vars(WatchApp)

    # ------------------------------------------------------------------------------------------------------- asking

    def _refresh(self) -> None:
        if not self._looking:
            self._looking = True
            self._ask(self._wanted)

    @work(thread=True)
    def _ask(self, wanted: Wanted) -> None:
        try:
            found: Look | SwarmError = self._source.look(wanted)
        except SwarmError as error:
            found = error
        self.call_from_thread(self._answered, wanted, found)

    def _answered(self, wanted: Wanted, found: Look | SwarmError) -> None:
        self._looking = False
        if wanted != self._wanted:  # the user has switched meanwhile
            self._refresh()
        elif isinstance(found, SwarmError):
            self._summary.update(Text(visible(f"No news: {found}"), "red"))
        else:
            self._look = found
            self._show()

    # ------------------------------------------------------------------------------------------------------ showing

    def _switch(self, wanted: Wanted) -> None:
        self._wanted, self._look = wanted, None
        tabs = Text()
        for number, view in enumerate(VIEWS, 1):
            title = f" {number} {view.capitalize()} "
            if view == wanted.view == "tasks" and (wanted.service or wanted.node):
                title = visible(f" {number} Tasks of {wanted.service or wanted.node} ")
            tabs.append(title, "reverse bold" if view == wanted.view else "")
            tabs.append(" ")
        self._tabs.update(tabs)
        self._table.clear(columns=True)
        self._table.add_columns(*COLUMNS[wanted.view])
        self._refresh()

    def _show(self) -> None:
        """Fills the table. The cursor stays on its object."""
        look = self._look
        if look is None:
            return
        problems = sum(not finding.note for finding in look.status.findings)
        text = Text(f"{visible(look.status.leader)} leads: {summary(look.status)}")
        text.append(f", {problems} not well" if problems else ", all is well", "red bold" if problems else "green")
        if len(look.rows) == MAX_ROWS:
            text.append(f" (the first {MAX_ROWS} lines)", "yellow")
        self._summary.update(text)
        table, selected, scrolled = self._table, self._selected(), self._table.scroll_y
        table.clear()
        rows = self._arranged(look.rows)
        for row in rows:
            table.add_row(*map(_shown, row.cells[:-1]), _shown(row.cells[-1], MAX_LAST_CELL), key=row.id)
        if selected is not None and selected.id in (ids := [row.id for row in rows]):
            table.move_cursor(row=ids.index(selected.id), scroll=False)
        table.scroll_to(y=scrolled, animate=False)
        self._explain()

    def _arranged(self, rows: Sequence[Row]) -> list[Row]:
        """Filtered and sorted as the user wants it."""
        wanted = self._field.value.lower()
        found = [row for row in rows if any(wanted in cell.text.lower() for cell in row.cells)]
        column = self._sort.get(self._wanted.view)
        if column is not None:
            found.sort(key=lambda row: natural(row.cells[column].text), reverse=self._reverse)
        return found

    def _selected(self) -> Row | None:
        if self._look is None or not self._table.row_count:
            return None
        key = self._table.coordinate_to_cell_key(self._table.cursor_coordinate).row_key.value
        return next((row for row in self._look.rows if row.id == key), None)

    def _explain(self) -> None:
        selected = self._selected()
        self._detail.update(Text(visible(selected.detail)) if selected is not None else "")

    def on_data_table_row_highlighted(self, _: DataTable.RowHighlighted) -> None:
        self._explain()

    # --------------------------------------------------------------------------------------------------------- keys

    def action_view(self, view: str) -> None:
        self._switch(Wanted(view))

    def on_data_table_row_selected(self, _: DataTable.RowSelected) -> None:
        """Enter leads from a service or node to its tasks, and from a task to its logs."""
        selected = self._selected()
        if selected is None or not selected.reference:
            return
        if self._wanted.view == "tasks":
            self.action_logs()
        elif self._wanted.view == "nodes":
            self._switch(Wanted("tasks", node=selected.reference))
        else:
            self._switch(Wanted("tasks", service=selected.reference))

    def action_leave(self) -> None:
        """Ends the filter, else leaves the tasks of one service or node."""
        field = self._field
        if field.display:
            field.value, field.display = "", False
            self._table.focus()
        elif self._wanted.service or self._wanted.node:
            self._switch(Wanted("services" if self._wanted.service else "nodes"))

    def action_filter(self) -> None:
        field = self._field
        field.display = True
        field.focus()

    def on_input_changed(self, _: Input.Changed) -> None:
        self._show()

    def on_input_submitted(self, _: Input.Submitted) -> None:
        self._table.focus()

    def action_sort(self) -> None:
        """Sorts by the next column."""
        view = self._wanted.view
        self._sort_by((self._sort.get(view, 0) + 1) % len(COLUMNS[view]))

    def on_data_table_header_selected(self, event: DataTable.HeaderSelected) -> None:
        self._sort_by(event.column_index)

    def _sort_by(self, column: int) -> None:
        view = self._wanted.view
        self._reverse = self._sort.get(view) == column and not self._reverse
        self._sort[view] = column
        self.notify(f"Sorted by {COLUMNS[view][column]}", timeout=2)
        self._show()

    def action_logs(self) -> None:
        reference = self._of_service("logs")
        if reference:
            self.push_screen(
                LogScreen(reference, self._command("service", "logs", "--follow", "--tail", "100", reference))
            )

    def action_shell(self) -> None:
        reference = self._of_service("a shell")
        if reference:
            with self.suspend():
                self._shell(self._command("exec", "-it", reference, "sh"))
            self.refresh()

    def _of_service(self, what: str) -> str:
        """The selected service or task. Empty, with a hint, if there is none."""
        selected = self._selected()
        if selected is None or not selected.reference or self._wanted.view == "nodes":
            self.notify(f"Choose a service or a task for {what}", severity="warning", timeout=3)
            return ""
        return selected.reference

    async def action_quit(self) -> None:
        self._source.close()
        self.exit()


def _shown(cell: Cell, length: int = MAX_CELL) -> Text:
    return Text(visible(shorten(cell.text, length)), cell.style)


def natural(text: str) -> list[tuple[int, int, str]]:
    """A sort key that puts web.2 before web.10."""
    parts = re.findall(r"\d+|\D+", text.lower())
    return [(0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts]
