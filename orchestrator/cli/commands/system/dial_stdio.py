"""`swarmctl system dial-stdio`: what `docker -H ssh://HOST` runs on HOST, under the name `docker`."""

import contextlib
import os
import socket
import sys
import threading

import typer
from swarm.basics.errors import Unavailable

SOCKET = "/var/run/docker.sock"
CHUNK = 1 << 18  # bytes


def dial_stdio(context: typer.Context) -> None:
    """Connect standard input and output to Docker's socket of this host."""
    root = context.find_root()
    source = root.get_parameter_source("host")  # SWARM_HOST names another kind of socket
    named = root.params["host"] if source is not None and source.name == "COMMANDLINE" else ""
    path = (named or os.environ.get("DOCKER_HOST") or SOCKET).removeprefix("unix://")
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(path)
        except OSError as error:
            raise Unavailable(
                f"{path}: {(error.strerror or str(error)).lower()}; check that swarmd runs, "
                "and that this user is root or in the group docker"
            ) from error
        threading.Thread(target=_send_input, args=(connection,), daemon=True).start()
        with contextlib.suppress(ConnectionResetError):  # the server did not need all of the input
            while chunk := connection.recv(CHUNK):
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()


def _send_input(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the reading side notices the end too
        while chunk := os.read(0, CHUNK):
            connection.sendall(chunk)
        connection.shutdown(socket.SHUT_WR)
