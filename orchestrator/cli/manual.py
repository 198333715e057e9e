"""Writes the man pages and shell completions of the Debian package, as they lie below /usr/share:

python -m orchestrator.cli.manual DIRECTORY
"""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import typer
from swarm.host.python import python

from orchestrator.cli.main import app
from orchestrator.cli.startup import shells
from orchestrator.cli.startup.lazy import walk

COMPLETIONS = {
    "bash": "bash-completion/completions/swarmctl",
    "zsh": "zsh/vendor-completions/_swarmctl",
    "fish": "fish/vendor_completions.d/swarmctl.fish",
}


def files() -> Iterator[tuple[str, str]]:
    """The path and text of each file."""
    for shell, path in COMPLETIONS.items():
        yield path, f"{shells.script(shell)}\n"
    for context in walk(typer.main.get_command(app)):
        yield f"man/man1/{_page_name(context)}.1", "\n".join([*_command_page(context), ""])
    yield "man/man8/swarmd.8", "\n".join([*_daemon_page(), ""])


def _page_name(context: typer.Context) -> str:
    return context.command_path.replace(" ", "-")


def _command_page(context: typer.Context) -> Iterator[str]:
    command, name = context.command, _page_name(context)
    yield from _heading(name, 1, command.get_short_help_str(200))
    yield from (".SH SYNOPSIS", _text(" ".join([context.command_path, *command.collect_usage_pieces(context)])))
    yield ".SH DESCRIPTION"
    yield "\n.PP\n".join(_text(paragraph) for paragraph in (command.help or "").split("\n\n"))
    below = getattr(command, "commands", {})
    lists = {
        "OPTIONS": [record for parameter in command.params if (record := parameter.get_help_record(context))],
        "COMMANDS": [
            (f"{name}-{word}(1)", one.get_short_help_str(200)) for word, one in below.items() if not one.hidden
        ],
    }
    for title, rows in lists.items():
        if rows:
            yield f".SH {title}"
            yield from (f".TP\n\\fB{_text(term)}\\fR\n{_text(explanation)}" for term, explanation in rows)
    yield from (".SH SEE ALSO", _text(f"{_page_name(context.parent)}(1)" if context.parent else "swarmd(8)"))  # type: ignore[arg-type]


def _daemon_page() -> Iterator[str]:
    # In another process, because the orchestrator does not import the agent.
    command = python("-c", "from agent.node.options import parse; parse(['--help'])")
    usage = subprocess.run(command, capture_output=True, check=True, encoding="utf-8", timeout=300).stdout
    yield from _heading("swarmd", 8, "The node daemon of a swarm")
    yield from (".SH DESCRIPTION", ".nf", *map(_escaped, usage.splitlines()), ".fi")
    yield from (".SH FILES", ".TP", "/etc/default/swarmd", "SWARMD_OPTIONS has the options of the systemd service.")
    yield from (".SH SEE ALSO", "swarmctl(1)")


def _heading(name: str, section: int, summary: str) -> Iterator[str]:
    yield from (f'.TH {name.upper()} {section} "" swarmctl', ".ad l", ".nh")
    yield from (".SH NAME", f"{_text(name)} \\- {_text(summary)}")


def _text(text: str) -> str:
    return _escaped(" ".join(text.replace("\b", "").split()))


def _escaped(line: str) -> str:
    line = line.replace("\\", "\\e").replace("-", "\\-").replace("`", "\\(ga").replace("'", "\\(aq")
    return f"\\&{line}" if line.startswith(".") else line


if __name__ == "__main__":
    for relative, content in files():
        file = Path(sys.argv[1], relative)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content, "utf-8")
