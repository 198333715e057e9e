"""Which connections hold a drain."""

import pytest

from agent.network.container.connections import in_use
from agent.network.kernel.tcp_sockets import LISTEN, TcpSocket
from agent.network.wiring import Interface

ESTABLISHED, CLOSE_WAIT, TIME_WAIT = 1, 8, 6
OWN, PEER = "10.0.0.5", "10.0.0.9"
INTERFACES = [
    Interface("back", "eth0", "sv1", "sw1", 1, f"{OWN}/24", "", 1450, "10.0.0.1", ingress=False),
    Interface("ingress", "eth1", "sv2", "sw2", 2, "10.0.1.5/24", "", 1450, "10.0.1.1", ingress=True),
]


@pytest.mark.parametrize(
    ("socket", "holds"),
    [
        (TcpSocket(ESTABLISHED, OWN, 80, PEER), 1),
        (TcpSocket(CLOSE_WAIT, OWN, 80, PEER), 1),
        (TcpSocket(TIME_WAIT, OWN, 80, PEER), 0),
        (TcpSocket(ESTABLISHED, OWN, 40000, PEER), 0),  # opened by the container
        (TcpSocket(ESTABLISHED, "127.0.0.1", 80, "127.0.0.1"), 0),  # its own health check
        (TcpSocket(ESTABLISHED, OWN, 80, OWN), 0),  # with itself, through its virtual IP
        (TcpSocket(ESTABLISHED, OWN, 80, PEER, 10, has_answered=True), 0),
        (TcpSocket(ESTABLISHED, OWN, 80, PEER, 9.9, has_answered=True), 1),
        (TcpSocket(ESTABLISHED, OWN, 80, PEER, 600, has_answered=False), 1),  # a slow request
        (TcpSocket(ESTABLISHED, OWN, 80, "10.0.1.1", 600, has_answered=True), 1),  # a proxy
        (TcpSocket(ESTABLISHED, OWN, 80, "192.0.2.7", 600, has_answered=True), 1),  # a published port
        (TcpSocket(ESTABLISHED, OWN, 80, "10.0.0.1", 600, has_answered=True), 1),  # the same, from the host itself
        (TcpSocket(ESTABLISHED, "fd00::5", 80, "fd00::9", 600, has_answered=True), 1),
    ],
)
def test_connections_that_hold_a_drain(socket: TcpSocket, holds: int) -> None:
    assert in_use([TcpSocket(LISTEN, "0.0.0.0", 80, "0.0.0.0"), socket], INTERFACES) == holds
