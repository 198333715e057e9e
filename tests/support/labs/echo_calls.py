"""Runs `echo` in containers, and calls it from the lab's hosts."""

import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pyroute2 import netns

from agent.host.processes import command_line
from agent.network.ipv6.listeners import MODULE
from orchestrator.lab import hosts
from orchestrator.lab.layout import LabHost
from tests.support.https.lab import host_programs

_PROGRAM = str(Path(__file__).with_name("echo.py"))
# The last arguments of `service create` and `run`.
ECHO = (*host_programs(sys.base_prefix, sys.prefix, _PROGRAM), "--stop-signal=SIGKILL", "web", sys.executable, _PROGRAM)
TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM


def on(host: LabHost, script: str) -> str:
    command = ["nsenter", f"--net={host.namespace_path}", "sh", "-ec", script]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


def socket_on(host: LabHost, family: int = socket.AF_INET6, kind: int = TCP) -> socket.socket:
    def inside() -> socket.socket:
        netns.setns(host.namespace, flags=0, fork=False)
        return socket.socket(family, kind)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(inside).result()


def connect(host: LabHost, address: str, port: int, kind: int = TCP, timeout: float = 2.0) -> socket.socket:
    made = socket_on(host, socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    made.settimeout(timeout)
    try:
        made.connect((address, port))
    except OSError:
        made.close()
        raise
    return made


def echoed(connection: socket.socket, data: bytes = b"hello") -> bool:
    connection.sendall(data)
    if connection.type == UDP:
        return connection.recv(len(data)) == data
    connection.shutdown(socket.SHUT_WR)
    with connection.makefile("rb") as stream:
        return stream.read() == data


def answers(host: LabHost, address: str, port: int, kind: int = TCP) -> bool:
    try:
        with connect(host, address, port, kind) as connection:
            return echoed(connection)
    except OSError:
        return False


def seen_as(host: LabHost, address: str, port: int, kind: int = TCP) -> str:
    """The address that the container sees as the client's."""
    with connect(host, address, port, kind, timeout=30) as connection:
        connection.sendall(b"who")
        if kind == TCP:
            connection.shutdown(socket.SHUT_WR)
        return connection.recv(100).decode()


def relays(host: LabHost) -> list[int]:
    return [pid for pid in hosts.processes(host).all if MODULE in command_line(pid)]
