"""Runs the examples of the manual, and compares their output with the page.

An example is a block `console` whose lines with `$` are commands. Ids, times, sizes, addresses, node names, counts of
running tasks and line breaks may differ. A line `…` stands for any lines.
Pages leave out the lines of progress, and the forecast.
With SWARM_WRITE_MANUAL=1, the examples of a section get the output instead, if one of them differs.
"""

import os
import re
import subprocess
import textwrap
from collections.abc import Callable, Container, Iterator, Mapping
from pathlib import Path

from tests import ROOT
from tests.support.lab import SWARMCTL

Shell = Callable[[str], subprocess.CompletedProcess[str]]

TIMEOUT = 600  # seconds for each command
_BLOCK = re.compile(r"^( *)```console\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
_PROGRESS = re.compile(
    r"^( *(overall progress|job progress|verify):.*|Forecast:[\s\S]*?--without each|Waiting for service .*"
    r"| +\S+B (of \S+B|so far)|#\d+ .*|Sent .* of the build context|.*Still waiting after .*"
    r"|volume \S+: the tasks stop, .*|In a lab, that needs a port.*|\S+\.\d+: exit code .*)\n",
    re.MULTILINE,
)
_VARYING = re.compile(
    r"\b[0-9a-z]{25}\b|\b[0-9a-z]{12}\b|\b[0-9a-f]{7,}\b|-(rehearsal|restore)-\w+|\b([mw]|server)\d\b"
    r"|\d{4}-\d\d-\d\d[T ][\d:]+(\.\d+)?( UTC|Z)?|\b(198\.18|10\.\d+)\.\d+\.\d+|\[ *[\d.]+ s\]"
    r"|(entry|term) \d+|\d+ (of \d+ )?running|ssh-ed25519 \S+|SHA256:\S+"
    r"|([Ll]ess than a|[Aa]bout an?|[\d.]+) ?(second|minute|hour|day|s|[kKMG]i?B|B)s?\b( ago)?|\b\d+m\d+s\b"
)


def comparable(text: str) -> str:
    return _VARYING.sub("*", " ".join(text.split())).replace(" (for *)", "")


def matches(shown: str, said: str) -> bool:
    parts = re.split(r"^ *…$", shown, flags=re.MULTILINE)
    return re.fullmatch(".*".join(re.escape(comparable(part)) for part in parts), comparable(said)) is not None


def in_lab(name: str, directory: Path, **variables: str) -> Shell:
    environment = {key: value for key, value in os.environ.items() if key != "SWARM_HOST"}
    environment |= {"SWARM_LAB": name, "no_proxy": "*", "PATH": f"{SWARMCTL.parent}:{os.environ['PATH']}", **variables}
    return lambda line: subprocess.run(
        line, shell=True, cwd=directory, env=environment, text=True, timeout=TIMEOUT, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, check=False,
    )  # fmt: skip


class Page:
    """`example` runs its blocks in order. The test prepares the situation of each one.

    `own` maps words of the page to those of the test, such as addresses. If tests share a page, one of them takes `only`
    some sections, and the other runs `without` these.
    """

    def __init__(
        self,
        path: str,
        shell: Shell,
        own: Mapping[str, str] | None = None,
        *,
        only: Container[str] = (),
        without: Container[str] = (),
    ) -> None:
        self._file, self._shell, self.own = ROOT / path, shell, dict(own or {})
        text = self._file.read_text()
        sections = [text[: block.start()].rpartition("\n## ")[2].partition("\n")[0] for block in _BLOCK.finditer(text)]
        chosen = [number for number, name in enumerate(sections) if (name in only if only else name not in without)]
        self._left: Iterator[int] = iter(chosen)
        self._sections, self._said, self._outdated = sections, dict[int, str](), set[str]()

    def example(self, exit_code: int = 0) -> str:
        """Runs the next block, whose last command must exit with this code. Returns its output."""
        return self._compare(next(self._left), exit_code)

    def is_done(self) -> bool:
        return next(self._left, None) is None

    def _compare(self, number: int, exit_code: int) -> str:
        said, code = "", 0
        for command in re.findall(r"^ *\$ (.*)", self._block(number)[2], re.MULTILINE):
            assert code == 0, said
            output, code = self._run(command)
            said += f"$ {command}\n{output}"
        assert code == exit_code, said
        if os.environ.get("SWARM_WRITE_MANUAL"):
            self._write(number, said)
        else:
            assert matches(self._block(number)[2], said), said
        return said

    def _write(self, number: int, said: str) -> None:
        """If one block is outdated, this rewrites its whole section, so that the times and hosts are those of one run."""
        self._said[number] = said
        if not matches(self._block(number)[2], said):
            self._outdated.add(self._sections[number])
        for each, output in self._said.items():
            if self._sections[each] in self._outdated:
                block = self._block(each)
                page = block.string
                self._file.write_text(page[: block.start(2)] + textwrap.indent(output, block[1]) + page[block.end(2) :])

    def _block(self, number: int) -> re.Match[str]:
        return list(_BLOCK.finditer(self._file.read_text()))[number]

    def _run(self, command: str) -> tuple[str, int]:
        for shown, own in self.own.items():
            command = command.replace(shown, own)
        done = self._shell(f"exec 2>&1; export COLUMNS=80; {command}")
        print(f"$ {command}\n{done.stdout}")
        output = _PROGRESS.sub("", done.stdout)
        output = re.sub(rf"\broot@{re.escape(os.uname().nodename)}\b", lambda user: "ann".ljust(len(user[0])), output)
        for shown, own in self.own.items():
            output = output.replace(own, shown)
        return output, done.returncode
