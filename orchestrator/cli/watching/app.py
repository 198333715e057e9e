"""The screen of `swarmctl watch`: a table of services, nodes, tasks or problems that follows the swarm."""

import re
from collections.abc import Callable, Sequence
from typing import ClassVar, Protocol

from rich.text import Text
from swarm.basics.errors import SwarmError
from textual import work
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import DataTable, Footer, Input, Static

from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.watching.logs import LogScreen
from orchestrator.cli.watching.source import COLUMNS, MAX_ROWS, Query, ViewData, WatchRow, summary
from orchestrator.wording.findings import count_problems
from orchestrator.wording.words import plural, shorten, visible

VIEWS = tuple(COLUMNS)
MAX_CELL, MAX_LAST_CELL = 30, 200  # characters; the line below the table shows a problem in full


class WatchSource(Protocol):
    def fetch(self, query: Query) -> ViewData: ...

    def close(self) -> None: ...


class WatchTable(DataTable[Text]):
    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "select_cursor", "Open")]


class WatchApp(App[None]):
    """The screen of `swarmctl watch`.

    `command` returns the command line of another `swarmctl` command. `shell` runs one with the whole terminal."""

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
        source: WatchSource,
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
        self._query = Query(VIEWS[0])
        self._data: ViewData | None = None
        self._is_fetching = False
        self._sort: dict[str, int] = {}  # by view: the number of the column
        self._reverse = False

    def compose(self) -> ComposeResult:
        self._summary = Static("Asking the managers…", id="summary")
        self._tabs = Static(id="tabs")
        self._table = WatchTable(cursor_type="row")
        self._detail = Static(id="detail")
        self._field = Input(placeholder="Show only lines with this text; Enter keeps it, Esc clears it", id="filter")
        yield from (self._summary, self._tabs, self._table, self._detail, self._field)
        yield Footer(show_command_palette=False)

    def on_mount(self) -> None:
        self.set_interval(self._interval, self._refresh)
        self._switch(self._query)
        self._table.focus()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """The keys belong to the table. Other screens have their own."""
        return len(self.screen_stack) == 1 or f"action_{action}" not in vars(WatchApp)

    # ------------------------------------------------------------------------------------------------------- fetching

    def _refresh(self) -> None:
        if not self._is_fetching:
            self._is_fetching = True
            self._fetch(self._query)

    @work(thread=True)
    def _fetch(self, query: Query) -> None:
        try:
            found: ViewData | SwarmError = self._source.fetch(query)
        except SwarmError as error:
            found = error
        self.call_from_thread(self._received, query, found)

    def _received(self, query: Query, found: ViewData | SwarmError) -> None:
        self._is_fetching = False
        if query != self._query:  # the user has switched meanwhile
            self._refresh()
        elif isinstance(found, SwarmError):
            self._summary.update(Text(visible(f"Update failed: {found}"), "red"))
        else:
            self._data = found
            self._show()

    # ------------------------------------------------------------------------------------------------------ showing

    def _switch(self, query: Query) -> None:
        self._query, self._data = query, None
        tabs = Text()
        for number, view in enumerate(VIEWS, 1):
            title = f" {number} {view.capitalize()} "
            if view == query.view == "tasks" and (query.service or query.node):
                title = visible(f" {number} Tasks of {query.service or query.node} ")
            tabs.append(title, "reverse bold" if view == query.view else "")
            tabs.append(" ")
        self._tabs.update(tabs)
        self._table.clear(columns=True)
        self._table.add_columns(*COLUMNS[query.view])
        self._refresh()

    def _show(self) -> None:
        """Fills the table. The cursor stays on its object."""
        data = self._data
        if data is None:
            return
        problems = count_problems(data.status.findings)
        text = Text(f"{visible(data.status.leader)} leads: {summary(data.status)}")
        text.append(
            f", {plural(problems, 'problem')}" if problems else ", healthy", "red bold" if problems else "green"
        )
        if len(data.rows) == MAX_ROWS:
            text.append(f" (the first {MAX_ROWS} lines)", "yellow")
        self._summary.update(text)
        table, selected, scrolled = self._table, self._selected(), self._table.scroll_y
        table.clear()
        rows = self._arranged(data.rows)
        for row in rows:
            table.add_row(*map(_shown, row.cells[:-1]), _shown(row.cells[-1], MAX_LAST_CELL), key=row.id)
        if selected is not None and selected.id in (ids := [row.id for row in rows]):
            table.move_cursor(row=ids.index(selected.id), scroll=False)
        table.scroll_to(y=scrolled, animate=False)
        self._explain()

    def _arranged(self, rows: Sequence[WatchRow]) -> list[WatchRow]:
        """The rows, filtered and sorted as the user wants them."""
        text = self._field.value.strip().lower()
        found = [row for row in rows if any(text in cell.text.lower() for cell in row.cells)]
        column = self._sort.get(self._query.view)
        if column is not None:
            found.sort(key=lambda row: natural(row.cells[column].text), reverse=self._reverse)
        return found

    def _selected(self) -> WatchRow | None:
        if self._data is None or not self._table.row_count:
            return None
        key = self._table.coordinate_to_cell_key(self._table.cursor_coordinate).row_key.value
        return next((row for row in self._data.rows if row.id == key), None)

    def _explain(self) -> None:
        selected = self._selected()
        self._detail.update(Text(visible(selected.detail)) if selected is not None else "")

    def on_data_table_row_highlighted(self, _: DataTable.RowHighlighted) -> None:
        self._explain()

    # --------------------------------------------------------------------------------------------------------- keys

    def action_view(self, view: str) -> None:
        self._switch(Query(view))

    def on_data_table_row_selected(self, _: DataTable.RowSelected) -> None:
        """Enter leads from a service or node to its tasks, and from a task to its logs."""
        selected = self._selected()
        if selected is None or not selected.reference:
            return
        if self._query.view == "tasks":
            self.action_logs()
        elif self._query.view == "nodes":
            self._switch(Query("tasks", node=selected.reference))
        else:
            self._switch(Query("tasks", service=selected.reference))

    def action_leave(self) -> None:
        """Clears the filter, else leaves the tasks of one service or node."""
        if self._field.display:
            self._field.value, self._field.display = "", False
            self._table.focus()
        elif self._query.service or self._query.node:
            self._switch(Query("services" if self._query.service else "nodes"))

    def action_filter(self) -> None:
        self._field.display = True
        self._field.focus()

    def on_input_changed(self, _: Input.Changed) -> None:
        self._show()

    def on_input_submitted(self, _: Input.Submitted) -> None:
        self._table.focus()

    def action_sort(self) -> None:
        """Sorts by the next column."""
        view = self._query.view
        self._sort_by((self._sort.get(view, 0) + 1) % len(COLUMNS[view]))

    def on_data_table_header_selected(self, event: DataTable.HeaderSelected) -> None:
        self._sort_by(event.column_index)

    def _sort_by(self, column: int) -> None:
        view = self._query.view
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
        if selected is None or not selected.reference or self._query.view == "nodes":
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
