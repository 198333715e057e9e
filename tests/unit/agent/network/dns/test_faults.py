"""The resolver and the agent's side of it on a host that lacks descriptors, memory or room for a moment."""

import asyncio
import errno
import os
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest
from dnslib import RCODE, DNSRecord
from swarm.basics.errors import Unavailable

from agent.network.container.sandboxes import Sandbox
from agent.network.dns.client import ResolverClient
from agent.network.dns.protocol import VERSION
from agent.network.dns.server import Resolver
from agent.network.plane import LinuxDataPlane
from agent.network.wiring import wire
from tests.support.agents.network_views import BACKEND, CLOSED, INGRESS, attachment, overlay, realised, view
from tests.support.waiting import idle


def refusing(number: int) -> Any:
    def refuse(*_: object, **__: object) -> Any:
        raise OSError(number, os.strerror(number))

    return refuse


def test_a_resolver_whose_state_cannot_be_kept_answers_all_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """/run was full: the resolver ended each conversation with swarmd, whose networks were never up to date again, and one that
    had died could not start, so that no container of the host resolved a name."""
    network = {"name": "backend", "subnet": "10.0.16.0/20", "names": {"web": ["10.0.16.2"]}, "reverse": {}}
    resolver = Resolver(tmp_path, tmp_path / "resolv.conf", random.Random(1))
    resolver.update({"networks": {"n": network}})
    with monkeypatch.context() as full:
        full.setattr(Path, "write_text", refusing(errno.ENOSPC))
        again = Resolver(tmp_path, tmp_path / "resolv.conf", random.Random(1))
        again.restore()
        assert again.update({"networks": {"n": {**network, "names": {"db": ["10.0.16.3"]}}}}) == {}
    assert again._networks["n"].names == {"db": ["10.0.16.3"]}
    assert "No space left on device" in caplog.text
    for each in (resolver, again):
        each.close()


@pytest.mark.parametrize(
    "state",
    ["{", "[]", '{"networks": {"n": {"title": "x"}}, "containers": {}}', '{"networks": [], "containers": {"t": 5}}'],
)
def test_what_another_version_of_the_resolver_kept_does_not_keep_it_from_starting(state: str, tmp_path: Path) -> None:
    """A host was upgraded to a version whose resolver keeps other things: it ended as often as it was started, and no container
    resolved a name."""
    (tmp_path / "resolver.json").write_text(state)
    resolver = Resolver(tmp_path, tmp_path / "resolv.conf", random.Random(1))
    resolver.restore()
    assert resolver.update({"complete": ["networks", "containers"]}) == {}
    resolver.close()


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENOMEM])
async def test_a_resolver_that_swarmd_cannot_talk_to_for_lack_of_descriptors_keeps_running(
    number: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd started without a descriptor left for its connection: it took the resolver for dead and ended it, and could start
    none, so that no container of the host resolved a name."""
    client = ResolverClient(tmp_path, tmp_path / "log", tmp_path / "resolv.conf")
    ended: list[int] = []

    async def end() -> None:
        ended.append(1)

    async def opened() -> None:
        refusing(number)()

    monkeypatch.setattr(client, "_terminate", end)
    monkeypatch.setattr(client, "_open", opened)
    with pytest.raises(Unavailable, match=os.strerror(number)):
        await client.start({})
    assert ended == []


async def test_a_resolver_that_cannot_be_started_gives_one_sentence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A task failed because "the node daemon failed unexpectedly"."""
    client = ResolverClient(tmp_path, tmp_path / "log", tmp_path / "resolv.conf")
    monkeypatch.setattr(subprocess, "Popen", refusing(errno.EAGAIN))
    with pytest.raises(Unavailable, match="Resource temporarily unavailable"):
        await client.set_container("t1", {"networks": []})


async def test_a_container_that_the_resolver_cannot_serve_is_not_begun(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The resolver had no descriptor left: the task ran and resolved no name, until something else on its host changed."""
    client = ResolverClient(tmp_path, tmp_path / "log", tmp_path / "resolv.conf")
    failed = {"t1": "Too many open files"}

    async def ask(message: dict[str, Any]) -> dict[str, Any]:
        return {"ok": True, "failed": {key: failed[key] for key in message["containers"] if key in failed}}

    monkeypatch.setattr(client, "_ask", ask)
    with pytest.raises(Unavailable, match="cannot answer in the container: Too many open files"):
        await client.set_container("t1", {"networks": ["n"]})
    await client.set_container("t2", {"networks": ["n"]})
    await client.set_container("t1", None)
    assert client._failed == {}
    failed.clear()
    await client.set_container("t1", {"networks": ["n"]})


class SlowResolver:
    """Stands for the connection: applies the updates that it receives, and answers when it is `released`."""

    def __init__(self, client: ResolverClient, monkeypatch: pytest.MonkeyPatch) -> None:
        self.networks: dict[str, Any] = {}
        self.containers: dict[str, Any] = {}
        self.asked, self.released = asyncio.Event(), asyncio.Event()
        self.dead = False
        monkeypatch.setattr(client, "_exchange", self.exchange)
        monkeypatch.setattr(client, "_open", self.exchange)

    async def exchange(self, message: Any = None) -> dict[str, Any]:
        if self.dead:
            self.dead = False
            raise ConnectionError("it died")
        if message is None or message["op"] != "update":
            return {"ok": True, "version": VERSION}
        for kind, kept in (("networks", self.networks), ("containers", self.containers)):
            if kind in message.get("complete", ()):
                kept.clear()
            for key, value in message.get(kind, {}).items():
                kept.pop(key, None)
                if value is not None:
                    kept[key] = value
        self.asked.set()
        await self.released.wait()
        return {"ok": True}


async def test_what_changes_during_an_update_reaches_the_resolver_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The resolver had died and was receiving the full state as a task started: the task resolved no name as long as it
    ran. And one that exited while its own start was being sent stayed in the resolver, whose sockets kept its network
    namespace alive."""
    client = ResolverClient(tmp_path, tmp_path / "log", tmp_path / "resolv.conf")
    resolver = SlowResolver(client, monkeypatch)
    resolver.dead = True
    telling = [asyncio.create_task(client.refresh())]
    await resolver.asked.wait()
    telling.append(asyncio.create_task(client.set_container("t1", {"networks": ["n"]})))
    await idle()
    resolver.released.set()
    await asyncio.gather(*telling)
    assert resolver.containers == {"t1": {"networks": ["n"]}}

    resolver.asked.clear(), resolver.released.clear()
    telling = [asyncio.create_task(client.set_container("t2", {"networks": ["n"]}))]
    await resolver.asked.wait()
    telling.append(asyncio.create_task(client.set_container("t2", None)))
    await idle()
    resolver.released.set()
    await asyncio.gather(*telling)
    assert resolver.containers == {"t1": {"networks": ["n"]}}


async def test_questions_are_no_way_out_of_internal_networks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A program on an internal network could leak data, in the names that it asked for: the host's
    resolvers passed them on."""
    asked: list[tuple[str, ...]] = []

    async def forward(self: object, query: bytes, servers: tuple[str, ...], **_: object) -> None:
        asked.append(servers)

    monkeypatch.setattr("agent.network.dns.upstream.Forwarder.forward", forward)
    host = tmp_path / "resolv.conf"
    host.write_text("nameserver 192.0.2.1\n")
    resolver = Resolver(tmp_path, host, random.Random(1))
    query = bytes(DNSRecord.question("secret.example.org").pack())
    seen = view(overlay(INGRESS), overlay(BACKEND), overlay(CLOSED))
    closed, ingress = attachment(CLOSED, "10.0.32.5"), attachment(INGRESS, "10.255.0.5")
    for attachments, nameservers, servers in (
        ([closed, ingress], (), ()),
        ([closed, ingress], ("192.0.2.9",), ("192.0.2.9",)),
        ([closed, attachment(BACKEND, "10.0.16.5")], (), ("192.0.2.1",)),
    ):
        wiring = wire("t1", attachments, realised(seen), hostname="t1", nameservers=nameservers)
        plane = LinuxDataPlane(tmp_path, tmp_path, resolv_conf_path=host)
        container = plane._containers.described(Sandbox(wiring, 1))
        await plane.stop()
        assert DNSRecord.parse(await resolver.upstream(container, query, stream=False)).header.rcode == RCODE.SERVFAIL
        assert asked.pop() == servers
    resolver.close()


async def test_a_task_that_is_cancelled_during_an_update_is_removed_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service was removed while a task of it was being attached: the resolver went on serving the task, and so kept its
    network namespace alive, until something else on the host changed."""
    client = ResolverClient(tmp_path, tmp_path / "log", tmp_path / "resolv.conf")
    heard: list[Any] = []

    class Connection:
        def close(self) -> None:
            pass

    async def write(connection: object, message: dict[str, Any]) -> None:
        heard.append(message["containers"])

    async def answer(connection: object) -> dict[str, Any]:
        if len(heard) == 1:
            await asyncio.Event().wait()
        return {"ok": True}

    async def connect() -> None:
        client._connection = (Connection(), Connection())  # type: ignore[assignment]
        await client._exchange(client._everything())

    monkeypatch.setattr("agent.network.dns.client.write_message", write)
    monkeypatch.setattr("agent.network.dns.client.read_message", answer)
    monkeypatch.setattr(client, "_connect", connect)
    client._connection = (Connection(), Connection())  # type: ignore[assignment]
    beginning = asyncio.create_task(client.set_container("t1", {"networks": []}))
    await idle()
    beginning.cancel()
    await asyncio.gather(beginning, return_exceptions=True)
    await client.set_container("t1", None)
    assert heard == [{"t1": {"networks": []}}, {}]
