"""`lab forward` with a real HAProxy. Listeners on loopback stand for the hosts."""

import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound

from orchestrator.lab import forwarder
from orchestrator.lab.forwarder import parse
from orchestrator.lab.layout import LabHost, LabLayout


@pytest.fixture
def layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LabLayout]:
    monkeypatch.setattr("orchestrator.lab.layout.RUN_ROOT", tmp_path)
    made = LabLayout("t", 0, (LabHost("t", "m1", "manager", "127.0.0.2"),))
    made.run_directory.mkdir()
    yield made
    forwarder.stop(made.run_directory)


@pytest.mark.root
async def test_a_port_is_added_follows_the_hosts_and_is_removed(layout: LabLayout) -> None:
    with socket.create_server(("127.0.0.3", 0)) as service, socket.create_server(("127.0.0.1", 0)) as other:
        port, taken = service.getsockname()[1], other.getsockname()[1]
        with pytest.raises(FailedPrecondition, match=f"port {taken} of 127.0.0.1 is in use"):
            await forwarder.add(layout, [parse(str(port)), parse(f"{taken}:{port}")])
        assert forwarder.current(layout) == {}
        for _ in range(2):
            await forwarder.add(layout, [parse(str(port))])
        with pytest.raises(AlreadyExists, match=f"already leads to port {port}"):
            await forwarder.add(layout, [parse(f"{port}:{taken}")])
        other.close()
        await forwarder.add(layout, [parse(f"{taken}:{port}")])

        layout = replace(layout, hosts=(*layout.hosts, LabHost("t", "w1", "worker", "127.0.0.3")))
        await forwarder.follow_hosts(layout)
        service.settimeout(30)
        for local in (port, port, taken):  # m1 refuses
            with socket.create_connection(("127.0.0.1", local), 30) as client, service.accept()[0] as accepted:
                accepted.sendall(b"!")
                assert client.recv(1) == b"!"

    await forwarder.remove(layout, [parse(str(taken))])
    with pytest.raises(NotFound, match=f"it forwards {port}:{port}$"):
        await forwarder.remove(layout, [parse(str(port)), parse(str(taken))])
    await forwarder.remove(layout, [parse(str(port))])
    assert forwarder.current(layout) == {}


@pytest.mark.parametrize("text", ["", "0", "65536", "http", "53/udp", "1:2:3", "80:", "80\n"])
def test_a_bad_port_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="write PORT or LOCAL:PORT"):
        parse(text)
