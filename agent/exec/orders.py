"""The configuration that the agent passes to a `holder`."""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

LISTENER = 3  # file descriptor of the socket
MONITOR = 4  # that of the connection with a container's monitor


@dataclass
class Orders:
    """What to start. The paths of all files of this holder begin with `place`. The holder removes them when it exits."""

    place: str
    terminal: bool
    stdin: bool
    rows: int
    columns: int
    command: list[str] = field(default_factory=list)
    in_container: bool = False  # `command` is the OCI runtime, which starts the real command in a container
    control: str = ""  # see `Attached`, which there is instead of a command if this is set
    first_process: int = 0
    owns_container: bool = False  # see `Owned`

    def packed(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def unpacked(cls, data: bytes) -> Orders:
        return cls(**json.loads(data))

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
