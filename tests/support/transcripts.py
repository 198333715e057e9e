"""Runs the examples of the manual in a lab, and compares their output with the page.

An example is a block `console` whose lines with `$` are commands. Ids, times, sizes, node names and line breaks may differ.
Pages leave out the lines of progress, and the forecast. With SWARM_WRITE_MANUAL=1, the page gets the output instead.
"""

from __future__ import annotations

import os
import re
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

from tests import ROOT
from tests.support.lab import SWARMCTL, TestLab

_BLOCK = re.compile(r"^( *)```console\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
_PROGRESS = re.compile(
    r"^( *(overall progress|job progress|verify|Forecast):.*|Waiting for service .*| +\S+B of \S+B)\n", re.MULTILINE
)
_VARYING = re.compile(
    r"\b[0-9a-z]{25}\b|--all \w{12}|@[0-9a-f]{7,}|-rehearsal-\w+|\d{4}-\d\d-\d\d[T ][\d:]+( UTC|Z)?|\b[mw]\d\b"
    r"|(less than a|about an?|[\d.]+) ?(second|minute|hour|s|[KM]i?B|B)s?\b( ago)?|\b\d+m\d+s\b"
)


def comparable(text: str) -> str:
    return _VARYING.sub("…", " ".join(text.split()))


class Page:
    """`examples` runs its blocks in order. The test prepares the situation of each one."""

    def __init__(self, path: str, lab: TestLab, directory: Path) -> None:
        self._file, self._directory = ROOT / path, directory
        self._environment = {name: value for name, value in os.environ.items() if name != "SWARM_HOST"}
        self._environment |= {"SWARM_LAB": lab.name, "COLUMNS": "80", "PATH": f"{SWARMCTL.parent}:{os.environ['PATH']}"}
        self._left: Iterator[int] = iter(range(len(_BLOCK.findall(self._file.read_text()))))

    def example(self, exit_code: int = 0) -> str:
        """Runs the next block, whose last command must exit with this code. Returns its output."""
        page = self._file.read_text()
        block = list(_BLOCK.finditer(page))[next(self._left)]
        shown, said, code = textwrap.dedent(block[2]), "", 0
        for command in re.findall(r"^\$ (.*)", shown, re.MULTILINE):
            assert code == 0, said
            done = subprocess.run(
                f"exec 2>&1; {command}", shell=True, cwd=self._directory, env=self._environment, text=True, timeout=400,
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False,
            )  # fmt: skip
            output = re.sub(r"\broot@\S+", lambda user: "ann".ljust(len(user[0])), _PROGRESS.sub("", done.stdout))
            said, code = f"{said}$ {command}\n{output}", done.returncode
        assert code == exit_code, said
        if os.environ.get("SWARM_WRITE_MANUAL"):
            self._file.write_text(page[: block.start(2)] + textwrap.indent(said, block[1]) + page[block.end(2) :])
        else:
            assert comparable(said) == comparable(shown), said
        return said

    def is_done(self) -> bool:
        return next(self._left, None) is None
