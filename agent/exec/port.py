"""Connects its standard streams to a TCP port inside a container: `port NAMESPACE PORT`. One process per connection."""

import contextlib
import os
import socket
import sys
import threading

_PIECE = 64 << 10  # bytes
CONNECT_TIMEOUT = 10.0  # seconds


def main() -> None:
    namespace, port = sys.argv[1], int(sys.argv[2])
    try:
        os.setns(os.open(namespace, os.O_RDONLY), os.CLONE_NEWNET)
    except OSError as error:
        sys.exit(f"Error: the task's network cannot be entered: {error.strerror}")
    try:
        connection = socket.create_connection(("127.0.0.1", port), timeout=CONNECT_TIMEOUT)
    except OSError as error:
        sys.exit(f"Error: port {port} of the task: {error.strerror or error}")
    connection.settimeout(None)
    threading.Thread(target=_send, args=(connection,), daemon=True).start()
    with contextlib.suppress(OSError):
        while data := connection.recv(_PIECE):
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
    os._exit(0)


def _send(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := os.read(0, _PIECE):
            connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    main()
