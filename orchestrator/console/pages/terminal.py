"""The page of a terminal in a task. `static/terminal.js` connects it to `shell`."""

from urllib.parse import urlencode

from orchestrator.console.markup import Page, tag
from orchestrator.console.pages.parts import above, heading
from orchestrator.console.paths import service_path
from orchestrator.console.reading import NamedTask

FILES = ("xterm/xterm.css", "xterm/xterm.js", "xterm/addon-fit.js", "terminal.js")


def terminal_page(target: NamedTask) -> Page:
    task, names = target
    title = f"Terminal of {names.task}"
    back = above((task.service_name, service_path(task.service_name)))
    note = tag("span", f"on {names.node} · ", tag("kbd", "Shift+Tab"), " leaves the terminal", class_="note", id="hint")
    again = tag("button", "New shell", id="again", hidden=True)
    screen = tag("div", tag("div", id="terminal", data_shell=f"shell?{urlencode({'of': task.id})}"), class_="screen")
    return Page(
        title,
        (heading((back, tag("h1", title)), note, again), screen),
        FILES,
    )
