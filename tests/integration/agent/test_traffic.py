"""Which packets show that a container may have confirmed a write. Two network namespaces reach only each other."""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.containers.traffic import count_traffic, has_sent_data
from agent.network.kernel import namespaces

pytestmark = pytest.mark.root
SERVER = "192.0.2.1"


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[Path, Path]]:
    def ip(namespace: Path, lines: str) -> None:
        subprocess.run(["nsenter", f"--net={namespace}", "ip", "-batch", "-"], input=lines, text=True, check=True)

    paths, threads = (tmp_path / "server", tmp_path / "client"), namespaces.NamespaceThreads(1)
    try:
        for path in paths:
            threads.call(namespaces.create, path)
        ip(paths[0], f"link add eth0 type veth peer name eth0 netns {paths[1]}\n")
        for number, path in enumerate(paths, 1):
            ip(path, f"address add 192.0.2.{number}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")
        yield paths
    finally:
        threads.close()
        for path in paths:
            namespaces.delete(path)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
async def test_only_data_for_others_counts(pair: tuple[Path, Path], protocol: str) -> None:
    inside, outside = pair
    await count_traffic(inside)
    with namespaces.visiting(inside):
        server, datagrams = socket.create_server((SERVER, 3306)), socket.socket(type=socket.SOCK_DGRAM)
        check = socket.create_connection((SERVER, 3306), 30)
    with namespaces.visiting(outside):
        client = socket.create_connection((SERVER, 3306), 30)
    with server, datagrams, check, client, server.accept()[0] as checked, server.accept()[0] as served:
        checked.sendall(b"healthy")
        client.sendall(b"insert")
        assert served.recv(9) == b"insert" and not await has_sent_data(inside)
        if protocol == "tcp":
            served.sendall(b"ok")
        else:
            datagrams.sendto(b"ok", client.getsockname())
    assert await has_sent_data(inside)
