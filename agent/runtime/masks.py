"""Hides a task's secrets in the output that the agent quotes.

The agent puts some output into a task's status. Managers store it, viewers read it, and events and webhooks pass it on. So
the text is masked where it enters the agent, before anything cuts or reformats it: the output of a command in the container,
an error of the OCI runtime, the last line of the log, and the command lines of processes.

Programs seldom print a whole secret. So each of its lines is hidden separately, and so is each value that follows `=` or `:`.
That covers the password in a URL or in a configuration file. This module calls these lines and values the secret's *parts*.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import SwarmError

from agent.runtime.secret_variables import SecretVariables

MASK = b"********"
MIN_PART = 6  # bytes; hiding each `}` or `true` of a file would make messages unreadable
_FILE = "masks"
_SEPARATOR = re.compile(rb"[=:]")
_VALUE = re.compile(rb"""[=:]\s*("[^"]*"|'[^']*'|[^\s"'=:@;,&]+)""")


@dataclass(frozen=True, repr=False)
class Masks:
    """The parts of one container's secrets, which are replaced with asterisks in its output."""

    parts: tuple[bytes, ...] = ()  # longest first, and without line breaks

    @classmethod
    def of(cls, secrets: Iterable[bytes]) -> Masks:
        parts = {part for secret in secrets for part in _parts(secret.strip())}
        return cls(tuple(sorted(parts, key=len, reverse=True)))

    @classmethod
    def load(cls, directory: Path) -> Masks:
        """Reads the masks from the directory of a container's secrets. Raises OSError.

        If none were saved there, they are made from its files, which include the configs."""
        try:
            return cls(tuple((directory / _FILE).read_bytes().splitlines()))
        except FileNotFoundError:
            variables = (value.encode() for value in SecretVariables(directory).load().values())
            return cls.of([*variables, *(path.read_bytes() for path in directory.glob("[0-9]*"))])

    def save(self, directory: Path) -> None:
        """Writes the masks to the directory of a container's secrets. Raises OSError."""
        (directory / _FILE).touch(mode=0o600)
        (directory / _FILE).write_bytes(b"\n".join(self.parts))

    def hide(self, output: bytes, *, is_cut: bool = False) -> bytes:
        """The output with each part replaced by asterisks.

        `is_cut`: the output has lost its beginning, so its first line may hold the rest of a secret and is hidden too."""
        if is_cut and self.parts:
            output = MASK + b"\n" + output.partition(b"\n")[2]
        for part in self.parts:
            output = output.replace(part, MASK)
        return output

    def hide_in_text(self, text: str) -> str:
        return self.hide(text.encode(errors="replace")).decode(errors="replace")


@contextmanager
def masked_errors(directory: Path) -> Iterator[None]:
    """Hides the secrets of a container in the message of a SwarmError. `directory` is as in `Masks.load`."""
    try:
        yield
    except SwarmError as error:
        error.args = (Masks.load(directory).hide_in_text(str(error)),)
        raise


def _parts(secret: bytes) -> Iterator[bytes]:
    lines = secret.splitlines()
    if len(lines) == 1:
        yield secret  # however short it is
    for line in lines:
        for found in (line, _SEPARATOR.split(line, maxsplit=1)[-1], *_VALUE.findall(line)):
            if len(part := found.strip().strip(b"\"'")) >= MIN_PART:
                yield part
