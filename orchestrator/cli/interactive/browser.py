"""Hands a secret link to the user's browser."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from html import escape
from pathlib import Path
from typing import Annotated

import typer

BrowserFlag = Annotated[
    bool, typer.Option("--browser/--no-browser", show_default=False, help="Open a browser if there is one")
]


@contextmanager
def private_page(link: str) -> Iterator[Path]:
    """A page that leads to the link. All users of this machine can read a browser's arguments, so these name only this
    file. It is in the home directory, because browsers from Snap packages see neither /tmp nor hidden directories."""
    home = os.path.expanduser("~")  # noqa: PTH111 – Path raises if there is none
    directory = home if os.access(home, os.W_OK) else None
    descriptor, name = tempfile.mkstemp(prefix="swarm-dashboard-", suffix=".html", dir=directory)  # with mode 0600
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(
                f'<!doctype html><title>swarm</title><meta http-equiv="refresh" content="0; url={escape(link)}">'
            )
        yield Path(name)
    finally:
        Path(name).unlink(missing_ok=True)


def has_desktop() -> bool:
    """Whether this machine has a graphical desktop. Without one, `webbrowser` would open a text browser in this terminal."""
    return sys.platform == "darwin" or bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
