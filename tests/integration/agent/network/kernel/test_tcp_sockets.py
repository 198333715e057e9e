"""What the kernel tells about the last data of a connection."""

import socket
import subprocess
import time

import pytest

from agent.network.kernel.tcp_sockets import LISTEN, list_with_activity

pytestmark = pytest.mark.root

PAUSE = 0.25  # seconds; longer than a tick, and than the delay of an acknowledgement


@pytest.mark.parametrize("address", ["0.0.0.0", "::"])
@pytest.mark.parametrize(
    ("steps", "has_answered"),
    [
        ("", True),
        ("reply", True),
        ("ask read reply", True),
        ("ask read pause reply", True),
        ("ask read reply ask read reply", True),
        ("ask read", False),
        ("ask reply", False),
        ("reply ask read", False),
        ("ask read reply ask read", False),
        ("ask read reply pause ask read", False),
        ("ask read flood", False),
    ],
)
def test_whether_a_server_has_answered(address: str, steps: str, has_answered: bool) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with (
        socket.create_server((address, 80), family=family, dualstack_ipv6=":" in address) as listener,
        socket.create_connection(("127.0.0.1", 80)) as client,
        listener.accept()[0] as server,
    ):
        actions = {
            "ask": lambda: client.send(b"?"),
            "read": lambda: server.recv(1),
            "reply": lambda: server.send(b"!") and client.recv(1),
            "flood": lambda: server.send(bytes(10_000_000), socket.MSG_DONTWAIT),
            "pause": lambda: time.sleep(PAUSE),
        }
        for step in (*steps.split(), "pause"):
            actions[step]()
        [found] = [one for one in list_with_activity() if one.local_port == 80 and one.state != LISTEN]
    assert found.has_answered == has_answered
    assert not has_answered or PAUSE - 0.02 <= found.silent_for < 60
