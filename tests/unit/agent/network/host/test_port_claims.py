"""Published ports belong to their first user: a program of the host, or a service."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from agent.network.host.port_claims import PortClaims
from agent.network.host.published import PublishedPort


class Kernel:
    """The host's nftables, which list `ports` as programmed by an earlier agent process."""

    def __init__(self, *ports: int | str) -> None:
        self._ports = ports

    @contextmanager
    def open(self) -> Iterator[Any]:
        yield self

    def run(self, command: str) -> str:
        (wanted,) = command.splitlines()  # nftables fails if it is to list two at once
        if wanted != "list map ip swarm ports":
            return ""
        return ", ".join(f"tcp . {port} : goto port_tcp_{port}" for port in self._ports)


def claims(*ports: int | str) -> PortClaims:
    kernel: Any = Kernel(*ports)
    return PortClaims(kernel)


def listening(port: int = 0) -> socket.socket:
    return socket.create_server(("127.0.0.1", port))


def port_of(server: socket.socket) -> int:
    return int(server.getsockname()[1])


def test_a_program_keeps_its_port_until_it_ends() -> None:
    host = claims()
    with listening() as server, socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as datagrams:
        datagrams.bind(("::", 0))
        taken, other = PublishedPort("tcp", port_of(server), 80, ()), PublishedPort("tcp", 1, 80, ())
        also_taken = PublishedPort("udp", port_of(datagrams), 80, ())
        assert host.claim([taken, other, also_taken]) == (other,)
        assert host.conflicts.keys() == {("tcp", taken.number), ("udp", also_taken.number)}
        assert host.conflicts["tcp", taken.number].endswith(f"(pid {os.getpid()})")
    assert host.claim([taken, other]) == (taken, other)
    assert not host.conflicts


def test_a_service_keeps_its_port_when_a_program_starts_later_and_when_the_agent_restarts() -> None:
    with listening() as server:
        port = PublishedPort("tcp", port_of(server), 80, ())
    host = claims()
    assert host.claim([port]) == (port,)
    with listening(port.number):
        assert host.claim([port]) == (port,)
        assert host.find_silenced().keys() == {("tcp", port.number)}
        assert claims(port.number).claim([port]) == (port,)
        assert host.claim([]) == ()
        assert host.claim([port]) == (), "the port was given up meanwhile"


def test_a_port_that_opens_at_further_addresses_is_not_taken_from_a_program_there() -> None:
    with listening() as server:
        number = port_of(server)
    local, everywhere = (PublishedPort("tcp", number, 80, (), address) for address in ("127.0.0.9", ""))
    host = claims()
    assert host.claim([local]) == (local,)
    with listening(number):
        assert host.claim([local]) == (local,)
        assert not host.find_silenced(), "the program still gets connections to its own address"
        for restarted in (host, claims(f"{number} . 127.0.0.9")):
            assert restarted.claim([everywhere]) == ()
    assert host.claim([everywhere]) == (everywhere,)
    with listening(number):
        assert claims(f"{number} . 0.0.0.0/0").claim([local]) == (local,), (
            "a service may close a port at some addresses"
        )


def test_a_range_loses_only_the_port_of_a_program() -> None:
    with listening() as server:
        number = port_of(server)
        whole = PublishedPort("tcp", number - 1, 80, (), further=2)
        assert claims().claim([whole]) == (
            PublishedPort("tcp", number - 1, 80, ()),
            PublishedPort("tcp", number + 1, 82, ()),
        )
        assert claims(f"{number - 1}-{number + 1}").claim([whole]) == (whole,), "the service had it before the restart"
