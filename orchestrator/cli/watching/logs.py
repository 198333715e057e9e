"""The screen that follows the logs of a service or task."""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import ClassVar

from swarm.text.escaping import visible, visible_output
from textual import work
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.screen import Screen
from textual.widgets import Footer, Log, Static

MAX_LINES = 5000
BLOCK = 64 * 1024


class LogScreen(Screen[None]):
    """Shows what `command` prints until the user leaves. It runs as a subprocess, so that it can be stopped at any time."""

    CSS = "#title { height: 1; text-style: bold; }"
    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,q", "leave", "Back")]

    def __init__(self, name: str, command: Sequence[str]) -> None:
        super().__init__()
        self._title = visible(f"Logs of {name}")
        self._arguments = command

    def compose(self) -> ComposeResult:
        yield Static(self._title, id="title", markup=False)
        yield Log(max_lines=MAX_LINES)
        yield Footer(show_command_palette=False)

    def on_mount(self) -> None:
        self.query_one(Log).focus()
        self._follow()

    @work
    async def _follow(self) -> None:
        """Runs until the screen is left, which cancels it."""
        process = await asyncio.create_subprocess_exec(
            *self._arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        assert process.stdout is not None
        log = self.query_one(Log)
        try:
            while data := await process.stdout.read(BLOCK):
                log.write(visible_output(data.decode("utf-8", "replace"), colours=False))
            log.write_line("(no more output)")
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            await process.wait()

    def action_leave(self) -> None:
        self.dismiss()
