"""Reads systemd units and `/etc/default/swarmd`, and converts a unit that the operator wrote. Pure."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from orchestrator.servers.installation import layout

_PROGRAM = re.compile(r"^([ \t]*ExecStart[ \t]*=.*?)(/[^\s\"']*)/bin/swarmd\b", re.MULTILINE)
_OUR_START = f"{layout.CURRENT}/bin/swarmd"


@dataclass(frozen=True)
class Adoption:
    """What replaces the operator's unit."""

    options: str  # for SWARMD_OPTIONS
    drop_in: str  # its other settings; empty if it has none


def settings(text: str) -> Iterator[tuple[str, str, str]]:
    """The section, name and value of each setting."""
    lines = (line.strip() for line in text.removeprefix("\ufeff").splitlines())
    section = ""
    for line in "\n".join(line for line in lines if not line.startswith(("#", ";"))).replace("\\\n", " ").splitlines():
        name, is_setting, value = line.partition("=")
        if is_setting:
            yield section, name.strip(), value.strip()
        else:
            section = line or section


def started_directory(unit: str) -> Path | None:
    """The version directory whose `swarmd` the unit starts."""
    found = _PROGRAM.findall(unit)
    return Path(found[-1][1]) if found else None


def starting_current(unit: str) -> str:
    """The same unit or drop-in, but it starts the current version."""
    return _PROGRAM.sub(rf"\g<1>{_OUR_START}", unit)


def adopt(unit: str, ours: str) -> Adoption:
    """Keeps all that `unit` sets beyond `ours`."""
    known = {(section, name, word) for section, name, value in settings(ours) for word in (value, *value.split())}
    options, kept = "", []
    for section, name, value in settings(starting_current(unit)):
        if name != "ExecStart":
            kept += [] if (section, name, value) in known else [f"{section}\n{name}={value}\n"]
        # Variables, specifiers and quotes would mean something else in an environment file.
        elif plain := re.fullmatch(rf"{re.escape(_OUR_START)}([^$%\\\"'`]*)", value):
            options = " ".join(plain[1].split())
        elif value:
            kept.append(f"{section}\nExecStart=\nExecStart={value} $SWARMD_OPTIONS\n")
    return Adoption(options, "".join(kept))


def defaults(options: str) -> str:
    """The text of `/etc/default/swarmd`."""
    return f'# Options of swarmd(8). After a change: systemctl restart swarmd\nSWARMD_OPTIONS="{options}"\n'


def swarmd_options(unit: str, environment_file: str) -> list[str]:
    """The options with which systemd starts `swarmd`. `unit` includes its drop-ins. Raises ValueError for an open quote."""
    given = list(settings(unit))
    assignments = [word for _, name, value in given if name == "Environment" for word in shlex.split(value)]
    assignments += [f"{name}={' '.join(shlex.split(value))}" for _, name, value in settings(environment_file)]
    variables = dict(each.partition("=")[::2] for each in assignments)
    words: list[str] = []
    for word in shlex.split(next((value for _, name, value in reversed(given) if name == "ExecStart"), "")):
        if re.fullmatch(r"\$\w+", word):
            words += shlex.split(variables.get(word[1:], ""))
        else:
            words.append(re.sub(r"\$\{(\w+)\}", lambda found: variables.get(found[1], ""), word))
    return next((words[index + 1 :] for index, word in enumerate(words) if word.endswith("/swarmd")), [])
