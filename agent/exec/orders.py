"""The configuration that the agent passes to a `holder`.

It uses neither `dataclasses` nor `json`, because their imports would delay the first `exec` after an idle time by a tenth.
"""

import marshal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

LISTENER = 3  # file descriptor of the socket
MONITOR = 4  # that of the connection with a container's monitor


class Orders(SimpleNamespace):
    """What to start. The paths of all files of this holder begin with `place`. The holder removes them when it exits."""

    place: str
    terminal: bool
    stdin: bool
    rows: int
    columns: int
    command: Sequence[str] = ()
    in_container: bool = False  # `command` is the OCI runtime, which starts the real command in a container
    control: str = ""  # see `Attached`, which there is instead of a command if this is set
    first_process: int = 0
    owns_container: bool = False  # see `Owned`

    def packed(self) -> bytes:
        return marshal.dumps(vars(self))

    @classmethod
    def unpacked(cls, data: bytes) -> Orders:
        """Reads what `packed` has returned in the agent. Never give it other data."""
        return cls(**marshal.loads(data))

    @property
    def socket(self) -> str:
        return self.place

    @property
    def process(self) -> str:
        """The file that describes the process to the OCI runtime."""
        return f"{self.place}.json"

    @property
    def pid(self) -> str:
        return f"{self.place}.pid"

    @property
    def console(self) -> str:
        """The socket on which the OCI runtime sends the terminal's descriptor."""
        return f"{self.place}.tty"

    def remove_files(self) -> None:
        for path in (self.socket, self.process, self.pid, self.console):
            with suppress(OSError):
                Path(path).unlink()
