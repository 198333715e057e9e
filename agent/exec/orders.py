"""The configuration that the agent passes to a `holder`."""

from __future__ import annotations

from typing import NamedTuple

LISTENER = 3  # file descriptor of the socket
MONITOR = 4  # that of the connection with a container's monitor


class Orders(NamedTuple):
    """What to start. The paths of all files of this holder begin with `place`. The holder removes them when it exits."""

    place: str
    command: list[str]
    in_container: bool  # `command` is the OCI runtime, which starts the real command in a container
    terminal: bool
    stdin: bool
    rows: int = 24
    columns: int = 80
    control: str = ""  # see `Attached`, which there is instead of a command if this is set
    first_process: int = 0
    owns_container: bool = False  # see `Owned`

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
