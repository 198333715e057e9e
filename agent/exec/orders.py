"""The configuration that the agent passes to a `holder`. It uses neither `json` nor `typing`, which take long to import."""

import marshal

LISTENER = 3  # file descriptor of the socket
MONITOR = 4  # that of the connection with a container's monitor


class Orders:
    """What to start. The paths of all files of this holder begin with `place`. The holder removes them when it exits."""

    command: list[str]
    in_container = False  # `command` is the OCI runtime, which starts the real command in a container
    control = ""  # see `Attached`, which there is instead of a command if this is set
    first_process = 0
    owns_container = False  # see `Owned`

    def __init__(self, place: str, *, terminal: bool, stdin: bool, rows: int, columns: int) -> None:
        self.place, self.command = place, []
        self.terminal, self.stdin, self.rows, self.columns = terminal, stdin, rows, columns

    def packed(self) -> bytes:
        return marshal.dumps(vars(self))

    @classmethod
    def unpacked(cls, data: bytes) -> Orders:
        """Reads what `packed` has returned in the agent. Never give it other data."""
        orders = cls.__new__(cls)
        vars(orders).update(marshal.loads(data))
        return orders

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
