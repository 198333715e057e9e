"""Autolock: managers whose keys on the disk can only be read with the swarm's unlock key."""

import asyncio
import base64
import contextlib
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import grpc
import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, PermissionDenied, SwarmError, from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.enrolment.renewal import renew_at
from swarm.host.process import run
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsFiles, TlsMaterial
from swarm.rpc.channels import open_channel, open_local
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.control_pb2_grpc import ControlStub, ManagerLockStub

from orchestrator.core.identity import unlock_key
from orchestrator.manager.keys import ManagerKeys
from orchestrator.manager.options import ManagerPaths
from tests.support.managers.processes import DEADLINE, MODULE, Host
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def files(host: Host) -> TlsFiles:
    return TlsFiles(host.state / "certificates")


async def said(call: object) -> SwarmError:
    """What the manager refuses a call with."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call  # type: ignore[misc]
    return from_rpc(caught.value)


async def set_autolock(host: Host, on: bool) -> str:
    """Returns the unlock key."""
    async with host.control() as stub:
        read = (await stub.GetCluster(control_pb2.GetClusterRequest(), timeout=DEADLINE)).cluster
        assert not read.unlock_key, "only GetUnlockKey shows it"
        read.spec.autolock = on
        request = control_pb2.UpdateClusterRequest(spec=read.spec, version=read.meta.version, request_id=str(on))
        await stub.UpdateCluster(request, timeout=DEADLINE)
        return (await stub.GetUnlockKey(control_pb2.GetUnlockKeyRequest(), timeout=DEADLINE)).unlock_key


def is_locked(host: Host) -> bool:
    return files(host).locked_manager.exists() and not (host.state / "certificates" / "raft.key").exists()


def opens(host: Host, key: str) -> bool:
    try:
        ManagerKeys(ManagerPaths(host.state, host.run), unlock_key.parse(key))
    except InvalidArgument:
        return False
    return True


async def unlock(host: Host, key: str) -> None:
    async with open_local(host.run / "control.sock") as channel:
        await ManagerLockStub(channel).Unlock(control_pb2.UnlockRequest(unlock_key=key), timeout=DEADLINE)


async def serves(host: Host) -> control_pb2.GetInfoResponse:
    """Once it does: its socket is reopened after it was unlocked."""

    async def with_leader() -> control_pb2.GetInfoResponse | None:
        with contextlib.suppress(grpc.aio.AioRpcError):
            if (info := await host.info()).leader_id:
                return info
        return None

    return await until(with_leader, period=0.05)


async def test_a_manager_that_restarts_waits_for_the_unlock_key(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    made = host.init()
    await host.start()
    await host.until(lambda info: bool(info.leader_id))
    key = await set_autolock(host, True)
    assert key.startswith("SWMKEY-1-")
    await until(lambda: is_locked(host))
    assert files(host).read().peer.role is Role.WORKER, "its agent goes on with this"
    assert await host.stop() == 0

    assert await host.start() == b"ready\n"
    async with host.control() as stub:
        refused = await said(stub.ListNodes(control_pb2.ListRequest(), timeout=DEADLINE))
    assert isinstance(refused, FailedPrecondition)
    assert "swarmctl swarm unlock" in str(refused)
    async with open_local(host.run / "control.sock") as channel:
        for wrong in ("nonsense", unlock_key.text_of(bytes(32))):
            request = control_pb2.UnlockRequest(unlock_key=wrong)
            assert isinstance(await said(ManagerLockStub(channel).Unlock(request, timeout=DEADLINE)), InvalidArgument)

    await unlock(host, key)
    assert (await serves(host)).cluster_id == made["cluster_id"]
    assert await set_autolock(host, False) == ""
    await until(lambda: not files(host).locked_manager.exists())
    assert files(host).read().peer.role is Role.MANAGER
    assert await host.stop() == 0
    await host.start()
    await host.until(lambda info: info.leader_id == made["node_id"])


async def test_a_copied_disk_gives_neither_the_log_nor_a_managers_rights(
    hosts: Callable[[str], Host], tmp_path: Path
) -> None:
    host = hosts("h1")
    host.init()
    await host.start()
    await host.until(lambda info: bool(info.leader_id))
    managers_key = files(host).key.read_bytes()
    data_key = (host.state / "certificates" / "raft.key").read_bytes()
    unlocks = unlock_key.parse(await set_autolock(host, True))
    await until(lambda: is_locked(host))
    stolen = shutil.copytree(host.state, tmp_path / "stolen", symlinks=True)

    content = b"".join(path.read_bytes() for path in stolen.rglob("*") if path.is_file() and not path.is_symlink())
    for secret in (managers_key, data_key, base64.b64encode(data_key), unlocks, base64.b64encode(unlocks)):
        assert secret.strip() not in content
    with pytest.raises(InvalidArgument):
        ManagerKeys(ManagerPaths(stolen, tmp_path), bytes(32))

    # What can be read is the certificate of the node's agent. It never becomes a manager's.
    agent = TlsFiles(stolen / "certificates").read()
    assert agent.peer.role is Role.WORKER
    async with open_channel(host.address, agent, MANAGER_TLS_NAME) as channel:
        refused = await said(ControlStub(channel).GetUnlockKey(control_pb2.GetUnlockKeyRequest(), timeout=DEADLINE))
    assert isinstance(refused, PermissionDenied)
    keys = new_key_and_request("thief")
    renewed = await renew_at(host.address, agent, keys.csr_pem)
    assert renewed.role == types_pb2.NODE_ROLE_WORKER
    assert TlsMaterial(keys.key_pem, renewed.certificate_pem, renewed.ca_pem).peer.role is Role.WORKER
    with pytest.raises(PermissionDenied):
        await renew_at(host.address, agent, keys.csr_pem, for_agent=True)


async def test_a_locked_manager_is_recovered_with_its_unlock_key(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    made = host.init()
    await host.start()
    await host.until(lambda info: bool(info.leader_id))
    key = await set_autolock(host, True)
    await until(lambda: is_locked(host))
    assert await host.stop() == 0

    words = [*MODULE, "recover", *host.common, "--hostname", host.name]
    refused = await run(words, stdin=b"\n", check=False)
    assert "not an unlock key" in refused.complaint
    await run(words, stdin=f"{key}\n".encode())
    await host.start()
    await unlock(host, key)
    assert (await serves(host)).cluster_id == made["cluster_id"]


async def test_a_manager_that_was_down_during_a_rotation_takes_the_new_key_once_unlocked(
    hosts: Callable[[str], Host],
) -> None:
    first, second, third = hosts("h1"), hosts("h2"), hosts("h3")
    first.init()
    await first.start()
    await first.until(lambda info: bool(info.leader_id))
    old = await set_autolock(first, True)
    await second.join(first)
    await third.join(first)
    await until(lambda: all(is_locked(host) for host in (first, second, third)))
    assert await third.stop() == 0
    async with first.control() as stub:
        rotated = await stub.RotateUnlockKey(control_pb2.RotateUnlockKeyRequest(request_id="r"), timeout=DEADLINE)
    new = rotated.unlock_key
    assert new != old

    await until(lambda: opens(first, new) and opens(second, new))
    assert opens(third, old)
    await third.start()
    await unlock(third, old)
    await until(lambda: opens(third, new))


async def test_after_a_restore_the_keys_are_locked_with_the_unlock_key_of_the_snapshot(
    hosts: Callable[[str], Host], tmp_path: Path
) -> None:
    """They stayed locked with a later key, which no command prints any more."""
    host = hosts("h1")
    host.init()
    await host.start()
    await host.until(lambda info: bool(info.leader_id))
    old = await set_autolock(host, True)
    saved = tmp_path / "snapshot"
    async with host.control() as stub:
        with saved.open("wb") as file:
            async for chunk in stub.SaveSnapshot(control_pb2.SaveSnapshotRequest(), timeout=DEADLINE):
                file.write(chunk.data)
        for number in range(10):
            request = control_pb2.RotateUnlockKeyRequest(request_id=f"r{number}")
            new = (await stub.RotateUnlockKey(request, timeout=DEADLINE)).unlock_key
    await until(lambda: is_locked(host) and opens(host, new))
    await host.stop()

    words = ["restore", str(saved), *host.common, "--hostname", "h1"]
    restore = partial(subprocess.run, [*MODULE, *words], input=f"{new}\n".encode(), check=True, timeout=DEADLINE)
    await asyncio.to_thread(restore)
    await host.start()
    await unlock(host, new)
    await serves(host)
    async with host.control() as stub:
        printed = (await stub.GetUnlockKey(control_pb2.GetUnlockKeyRequest(), timeout=DEADLINE)).unlock_key
    assert printed == old
    await until(lambda: opens(host, printed))
