"""Outdated processes are replaced: real resolvers and guards, also those of the last release."""

import asyncio
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
from dnslib import DNSRecord

from agent.host import processes
from agent.network.dns.protocol import PID, RESOLVER_ADDRESS, RESOLVER_PORT, STATE
from agent.network.kernel import namespaces
from agent.node.succession.replacement import API, GUARD, MANAGER, MARK, RESOLVER, replace_outdated
from agent.volumes import guard
from tests.support.libraries import preloadable
from tests.support.releases import RELEASES, Program
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
TIMEOUT = 60.0  # seconds until a test gives up
# Runs in the release.
REPLACE_OUTDATED = """
import asyncio, pathlib, sys
from agent.node.succession.replacement import replace_outdated

asyncio.run(replace_outdated(*map(pathlib.Path, sys.argv[1:])))
"""


def processes_of(run: Path) -> set[int]:
    pids = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
    return {pid for pid in pids if str(run) in processes.command_line(pid)}


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A run directory. Its processes end with the test."""
    monkeypatch.delenv(MARK, raising=False)
    directory = tmp_path / "run"
    directory.mkdir()
    yield directory
    for pid in processes_of(directory):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


async def start(run: Path, *words: str) -> int:
    with await processes.start(words, run.with_name("log"), timeout=TIMEOUT) as process:
        return process.pid


@contextmanager
def client_of_container(run: Path) -> Iterator[socket.socket]:
    """A socket in a new network namespace, which a resolver finds in its saved state."""
    path = run / "namespace"
    with closing(namespaces.NamespaceThreads(1)) as threads:

        def create() -> socket.socket:
            namespaces.create(path)
            with threads.inside(path):
                subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
                return socket.socket(type=socket.SOCK_DGRAM)

        client = threads.call(create)
    network = {"name": "back", "subnet": "10.0.16.0/20", "names": {"web": ["10.0.16.2"]}, "reverse": {}}
    container = {"namespace": str(path), "inode": path.stat().st_ino, "networks": ["n"], "outside": False}
    (run / STATE).write_text(json.dumps({"networks": {"n": network}, "containers": {"c": container}}))
    try:
        with client:
            client.settimeout(TIMEOUT)
            client.connect((RESOLVER_ADDRESS, RESOLVER_PORT))
            yield client
    finally:
        namespaces.delete(path)


def ask(client: socket.socket) -> str:
    """Raises ConnectionRefusedError if no resolver has the socket. Repeats the query as clients do."""
    client.settimeout(1)
    for _ in range(int(TIMEOUT)):
        client.send(DNSRecord.question("web").pack())
        with suppress(TimeoutError):
            return str(DNSRecord.parse(client.recv(512)).a.rdata)
    raise TimeoutError


@pytest.mark.root
async def test_no_query_is_refused_while_the_resolver_is_upgraded_and_taken_back(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, done = Program.of(max(RELEASES), tmp_path / "release"), threading.Event()
    release.environment[MARK] = "release"
    in_release = (
        "env",
        f"--chdir={release.root}",
        f"PYTHONPATH={release.environment['PYTHONPATH']}",
        release.interpreter,
    )
    with client_of_container(run) as client:
        pids = [await start(run, *in_release, "-m", RESOLVER, "--run-dir", str(run), "--resolv-conf", os.devnull)]

        def keep_asking() -> set[str]:
            answers = {ask(client)}
            while not done.wait(0.002):
                answers.add(ask(client))
            return answers | {ask(client)}

        asking = asyncio.create_task(asyncio.to_thread(keep_asking))
        try:
            monkeypatch.setenv(MARK, "new")
            go_back = partial(asyncio.to_thread, release.python, REPLACE_OUTDATED, str(run), str(tmp_path))
            for replace in (partial(replace_outdated, run, tmp_path), go_back):
                await replace()
                pids.append(processes.read_pid(run / PID))
                assert processes_of(run) == {pids[-1]}
        finally:
            done.set()
        assert await asking == {"10.0.16.2"}
    assert len(set(pids)) == 3


@pytest.mark.root
async def test_a_resolver_that_dies_during_the_handover_gets_a_successor(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_socket = processes.Handle.copy_socket

    def copy_from_dead(old: processes.Handle, descriptor: int) -> socket.socket:
        old.send(signal.SIGKILL)
        select.select([old.descriptor], [], [], TIMEOUT)
        return copy_socket(old, descriptor)

    with client_of_container(run) as client:
        first = await start(run, sys.executable, "-m", RESOLVER, "--run-dir", str(run), "--resolv-conf", os.devnull)
        monkeypatch.setenv(MARK, "new")
        monkeypatch.setattr(processes.Handle, "copy_socket", copy_from_dead)
        await replace_outdated(run, tmp_path)
        assert processes_of(run) == {processes.read_pid(run / PID)} != {first}
        assert ask(client) == "10.0.16.2"


async def test_a_guard_stays_until_its_successor_runs(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guard.write_leases(run, {"container": guard.GuardedLease("/none", guard.now() + 3600)})
    first = await start(run, sys.executable, "-m", GUARD, str(run))
    await replace_outdated(run, tmp_path)
    assert processes_of(run) == {first}, "it runs the same code"
    monkeypatch.setenv(MARK, "new")
    with monkeypatch.context() as broken:
        broken.setattr(sys, "executable", "/bin/false")
        await replace_outdated(run, tmp_path)
    assert processes_of(run) == {first}, "its successor did not start"
    await replace_outdated(run, tmp_path)
    (second,) = processes_of(run)
    assert second != first and guard.is_running(run)


async def test_the_manager_and_the_api_are_stopped_and_other_processes_stay(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ready = "import os, signal, sys; os.write(int(sys.argv[-1]), b'ready'); signal.pause()"
    with_open_stream = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {ready}"
    await start(run, sys.executable, "-c", ready, MANAGER, "run", str(run))
    await start(run, sys.executable, "-c", with_open_stream, API, str(run))
    recovery = await start(run, sys.executable, "-c", ready, MANAGER, "recover", str(run))
    monkeypatch.setenv(MARK, "new")
    await replace_outdated(run / "of-another-swarmd", tmp_path)
    assert len(processes_of(run)) == 3
    await replace_outdated(run, tmp_path)
    assert processes_of(run) == {recovery}


@pytest.mark.parametrize("has_autolock", [False, True])
async def test_processes_with_replaced_libraries_are_replaced_unless_they_would_stay_locked(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_autolock: bool
) -> None:
    monkeypatch.setenv(MARK, "same")
    monkeypatch.setenv("LD_PRELOAD", str(preloadable(tmp_path)))
    ready = "import os, signal, sys; os.write(int(sys.argv[-1]), b'ready'); signal.pause()"
    manager = await start(run, sys.executable, "-c", ready, MANAGER, "run", str(run))
    resolver = await start(run, sys.executable, "-m", RESOLVER, "--run-dir", str(run), "--resolv-conf", os.devnull)
    if has_autolock:
        (tmp_path / "certificates").mkdir()
        (tmp_path / "certificates/manager.locked").touch()
    await replace_outdated(run, tmp_path)
    assert processes_of(run) == {manager, resolver}
    assert [str(preloadable(tmp_path))] == processes.replaced_files(manager)
    await replace_outdated(run, tmp_path)
    (successor,) = processes_of(run) - {manager}
    assert successor != resolver and (manager in processes_of(run)) == has_autolock


async def test_a_resolver_may_exit_just_before_it_is_replaced(run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def find_and_kill(*arguments):
        found = find(*arguments)
        os.kill(pid, signal.SIGKILL)
        eventually(lambda: not processes_of(run))
        return found

    find = processes.find
    pid = await start(run, sys.executable, "-m", RESOLVER, "--run-dir", str(run), "--resolv-conf", os.devnull)
    monkeypatch.setenv(MARK, "new")
    monkeypatch.setattr(processes, "find", find_and_kill)
    await replace_outdated(run, run.parent)
    assert not processes_of(run)
