"""Tells Docker's clients that `swarmd` is not running: `python -m agent.node.stand_in STATE RUN DESCRIPTOR`.

Docker's socket stays open without `swarmd` (`docker_socket`), so clients would wait forever. During a restart they should wait.
So this process responds only after a delay, and exits as soon as a `swarmd` serves or the socket is given up.
"""

import json
import select
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

from swarm.host.sockets import accepts

from agent.host.processes import Handle
from agent.node.children import running_daemon
from agent.node.docker_socket import DockerSocket
from agent.node.options import Options

DELAY = 3.0  # seconds without any `swarmd` until clients get the error
PERIOD = 0.25  # seconds between two checks
CLIENT_TIMEOUT = 1.0
MESSAGE = "swarmd is not running on this host; start it with `systemctl start swarmd`"


def stand_in(options: Options, listening: socket.socket, delay: float = DELAY) -> None:
    docker, responds_at = DockerSocket(options), time.monotonic() + delay
    listening.setblocking(False)
    while _exists(docker.keeper()[0]) and not accepts(options.node_socket):
        if _exists(running_daemon(options.state)):
            responds_at = time.monotonic() + delay
        if time.monotonic() < responds_at or _exists(docker.server()):
            time.sleep(PERIOD)
        elif select.select([listening], [], [], PERIOD)[0]:
            with suppress(OSError), listening.accept()[0] as client:
                _refuse(client)


def _exists(process: Handle | None) -> bool:
    if process is not None:
        process.close()
    return process is not None


def _refuse(client: socket.socket) -> None:
    client.settimeout(CLIENT_TIMEOUT)
    body = json.dumps({"message": MESSAGE})
    head = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nConnection: close"
    is_head = client.recv(1 << 16).startswith(b"HEAD ")
    client.sendall(f"HTTP/1.1 503 Service Unavailable\r\n{head}\r\n\r\n{'' if is_head else body}".encode())


if __name__ == "__main__":
    stand_in(Options(Path(sys.argv[1]), Path(sys.argv[2])), socket.socket(fileno=int(sys.argv[3])))
