"""The order of what the data plane does to the kernel while views follow each other. The kernel is a set of bridges."""

import asyncio
import errno
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InternalError
from swarm.v1 import types_pb2 as types

from agent.network import plane as plane_module
from agent.network.container import interfaces
from agent.network.dns.client import ResolverClient
from agent.network.host import devices, unreachable, verification
from agent.network.kernel import namespaces
from agent.network.kernel.ruleset import NftTable
from agent.network.overlay_plan import HostChanges, HostState
from agent.network.plane import LinuxDataPlane
from agent.network.wiring import Wiring
from tests.support.agents.network_views import BACKEND, CLOSED, overlay, view
from tests.support.waiting import until

ATTACHMENT = types.NetworkAttachment(network_id=BACKEND.id, address="10.0.16.5/20", mac="02:42:0a:00:10:05")


def refused(*_: object) -> Any:
    raise OSError(errno.EMFILE, "Too many open files")


class Kernel:
    """Bridges by VNI. Removing one waits until it is `released`."""

    def __init__(self) -> None:
        self.bridges: set[int] = set()
        self.removing = threading.Event()
        self.released = threading.Event()
        self.built_on: list[set[int]] = []

    def apply_changes(self, changes: HostChanges, in_mesh: object) -> None:
        if changes.removed_overlays:
            self.bridges -= set(changes.removed_overlays)
            self.removing.set()
            assert self.released.wait(10)
        self.bridges |= {one.vni for one in changes.added_overlays}

    def build(self, tools: Any, path: Path, wiring: Wiring, sysctls: Any, rules: str) -> None:
        self.built_on.append(set(self.bridges))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()


def plane_on(kernel: Kernel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LinuxDataPlane:
    async def answers(*_: object) -> None:
        return None

    monkeypatch.setattr(devices, "underlay", lambda _: devices.Underlay(1500, True))
    monkeypatch.setattr(devices, "read", lambda _: HostState())
    monkeypatch.setattr(devices, "apply_changes", kernel.apply_changes)
    monkeypatch.setattr(unreachable, "subnets", frozenset)
    monkeypatch.setattr(unreachable, "add", lambda _: None)
    monkeypatch.setattr(unreachable, "keep_only", lambda _: None)
    monkeypatch.setattr(interfaces, "program_host", lambda *_: None)
    monkeypatch.setattr(plane_module, "_remove_links", lambda: None)
    monkeypatch.setattr(verification, "remove_copies", lambda _: None)
    monkeypatch.setattr(interfaces, "build", kernel.build)
    monkeypatch.setattr(interfaces, "program", lambda *_: None)
    monkeypatch.setattr(ResolverClient, "set_networks", answers)
    monkeypatch.setattr(ResolverClient, "set_container", answers)
    (tmp_path / "run" / "network" / "tasks").mkdir(parents=True)
    return LinuxDataPlane(tmp_path / "state", tmp_path / "run")


@pytest.mark.root
async def test_a_record_that_cannot_be_written_leaves_nothing_of_the_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd lacked descriptors, or /run had no room: the task failed because "the node daemon failed unexpectedly", and its
    interfaces stayed."""
    plane = plane_on(Kernel(), tmp_path, monkeypatch)
    torn_down: list[Path] = []
    monkeypatch.setattr(interfaces, "tear_down", lambda path, ports: torn_down.append(path))
    await plane.apply(view(overlay(BACKEND)))
    with monkeypatch.context() as full:
        full.setattr(Path, "write_text", refused)
        with pytest.raises(InternalError, match="t1: its network cannot be set up: Too many open files"):
            await plane.attach("t1", (ATTACHMENT,), hostname="t1")
    assert torn_down == [tmp_path / "run" / "netns" / "t1"] and await plane.attached() == set()


@pytest.mark.root
async def test_a_network_that_cannot_be_removed_gives_one_sentence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plane = plane_on(Kernel(), tmp_path, monkeypatch)
    monkeypatch.setattr(namespaces, "delete", refused)
    with pytest.raises(InternalError, match="t1: its network namespace cannot be removed: Too many open files"):
        await plane.detach("t1")


@pytest.mark.root
async def test_a_view_does_not_wait_behind_containers_that_are_being_built(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kernel = Kernel()
    plane = plane_on(kernel, tmp_path, monkeypatch)

    def build_slowly(*arguments: Any) -> None:
        kernel.build(*arguments)
        assert kernel.released.wait(30)

    monkeypatch.setattr(interfaces, "build", build_slowly)
    await plane.apply(view(overlay(BACKEND)))
    attaching = asyncio.gather(*(plane.attach(f"t{number}", (ATTACHMENT,), hostname="t") for number in range(20)))
    await until(lambda: kernel.built_on)
    async with asyncio.timeout(20):
        await plane.apply(view(overlay(BACKEND), overlay(CLOSED)))
    assert CLOSED.vni in kernel.bridges
    kernel.released.set()
    await attaching


@pytest.mark.virtual_time
async def test_a_resolver_that_does_not_stay_is_not_started_without_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The resolver was killed for memory as often as it was started, or its pid file was gone: swarmd took a whole core."""
    plane = plane_on(Kernel(), tmp_path, monkeypatch)
    refreshed: list[int] = []

    async def refresh() -> None:
        refreshed.append(1)
        await asyncio.sleep(0.001)

    monkeypatch.setattr(plane._resolver, "refresh", refresh)  # there is no resolver: each has ended already
    watching = asyncio.create_task(plane._watch_resolver())
    await asyncio.sleep(0.1)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
    assert len(refreshed) == 1
    await plane.stop()


@pytest.mark.root
async def test_what_cannot_be_removed_does_not_keep_the_rest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node left the swarm while its resolver could not be ended, or nftables refused: the bridges and the containers'
    namespaces stayed, and were never removed."""
    plane = plane_on(Kernel(), tmp_path, monkeypatch)
    removed: list[str] = []
    (tmp_path / "run" / "netns").mkdir()
    (tmp_path / "run" / "netns" / "t1").touch()

    async def stop(*, remove: bool) -> None:
        refused()

    monkeypatch.setattr(plane._resolver, "stop", stop)
    monkeypatch.setattr(interfaces, "program_host", refused)
    monkeypatch.setattr(plane_module, "_remove_links", lambda: removed.append("links"))
    monkeypatch.setattr(namespaces, "delete", lambda path: (removed.append(path.name), path.unlink()))
    with pytest.raises(InternalError, match="cannot be removed: Too many open files"):
        await plane.clear()
    assert sorted(removed) == ["links", "t1"] and not (tmp_path / "run" / "network").exists()


@pytest.mark.root
async def test_a_removal_that_fails_leaves_no_threads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node left the swarm while swarmd was short of descriptors: leaving failed unexpectedly, and threads stayed."""
    before = threading.enumerate()
    plane = plane_on(Kernel(), tmp_path, monkeypatch)

    async def stop(*, remove: bool) -> None:
        refused()

    monkeypatch.setattr(plane._resolver, "stop", stop)
    (tmp_path / "run" / "netns").mkdir()
    await plane._threads.run(time.sleep, 0)
    with pytest.raises(InternalError, match="cannot be removed: Too many open files"):
        await plane.clear()
    with pytest.raises(InternalError, match="cannot be closed: Too many open files"):
        await plane.stop()
    assert not any(thread.name.startswith("netns") for thread in threading.enumerate() if thread not in before)


@pytest.mark.root
async def test_a_flush_during_a_comparison_is_reported_in_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The repair restores all tables, including those that were compared before the flush."""
    plane = plane_on(Kernel(), tmp_path, monkeypatch)
    compared: list[str] = []

    def flushed_after_the_first(contexts: Any, table: NftTable) -> list[str]:
        compared.append(table.name)
        return [f"{table.name} is gone"] if len(compared) > 1 else []

    monkeypatch.setattr(verification, "table_differences", flushed_after_the_first)
    monkeypatch.setattr(ResolverClient, "set_bridge_networks", ResolverClient.set_networks)
    await plane.apply(view())
    await plane.bridges.refresh()
    assert await plane.verify(repair=True) == ["swarm is gone", "swarm_local is gone"]
