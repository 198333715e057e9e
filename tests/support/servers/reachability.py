"""Finds the ports that one server reaches on others."""

from tests.support.servers import Host
from tests.support.waiting import eventually

TIMEOUT = 120.0  # seconds
CLUSTER_PORTS = (2377, 2378, 7946)
CONNECT = """
import socket, sys
from concurrent.futures import ThreadPoolExecutor
def connects(target):
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((target.split(":")[0], int(target.split(":")[1]))) == 0
print(*(target for target, done in zip(sys.argv[1:], ThreadPoolExecutor(20).map(connects, sys.argv[1:])) if done))
"""


def soon(check) -> None:
    eventually(check, timeout=TIMEOUT, period=0.5)


def reached(caller: Host, hosts: list[Host], ports: tuple[int, ...] = CLUSTER_PORTS) -> set[str]:
    targets = " ".join(f"{host.name}:{port}" for host in hosts for port in ports)
    return set(caller.run(f"python3 - {targets}", stdin=CONNECT).stdout.split())
