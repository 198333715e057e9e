"""Containers that people run by hand: what happens to them, whatever happens to their host."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.errors import AlreadyExists, FailedPrecondition, InternalError, InvalidArgument, NotFound, PermissionDenied
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import RestartRule
from swarm.v1.types_pb2 import VolumeSpec

from agent.services.containers import NodeContainersService
from agent.standalone import changes, launch
from agent.standalone.containers import Engine
from agent.standalone.controller import CREATED, EXITED, PAUSED, RUNNING
from tests.unit.agent.standalone.support import Host, request, volume


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    host = Host(tmp_path)
    yield host
    await host.close()


async def started(engine: Engine, name: str = "web", **spec: object) -> str:
    container_id = (await engine.create(request(name, **spec))).id
    await engine.find(name).start()
    return container_id


async def test_a_container_keeps_its_files_between_two_runs_and_goes_when_it_is_removed(host: Host) -> None:
    engine = await host.engine()
    container_id = (await engine.create(request("web"))).id
    life = engine.find(container_id[:6])
    assert (len(container_id), life.record.state, life.record.command) == (64, CREATED, ["serve"])
    for code in (3, 0):
        await life.start()
        assert life.record.state == RUNNING
        assert host.networks.attached == {container_id: ["bridge"]}
        host.runtime.end(container_id, code)
        await life.until(lambda: not life.is_running)
        assert (life.record.state, life.record.exit_code) == (EXITED, code)
        assert host.images.rootfs == {container_id}
        assert host.networks.attached == {}
    await life.remove(force=False, volumes=True)
    assert (engine.records, host.images.rootfs, host.runtime.held) == ({}, set(), {})
    assert not host.directories.container(container_id).exists()


async def test_names_are_unique_and_found(host: Host) -> None:
    engine = await host.engine()
    await engine.create(request("web"))
    with pytest.raises(AlreadyExists, match='container name "/web" is already in use by container'):
        await engine.create(request("web"))
    with pytest.raises(InvalidArgument, match="Invalid container name"):
        await engine.create(request("a b"))
    with pytest.raises(InvalidArgument, match="at least two characters"):
        await engine.create(request("h"))
    with pytest.raises(NotFound, match="No such container: db"):
        engine.find("db")
    await engine.rename("web", "/front")
    assert engine.find("/front").record.name == "front"
    unnamed = await engine.create(request())
    assert "_" in engine.find(unnamed.id).record.name


async def test_a_missing_image_leaves_nothing(host: Host) -> None:
    engine = await host.engine()
    with pytest.raises(NotFound, match="No such image"):
        await engine.create(request("web", image="missing"))
    assert engine.records == {}
    assert not host.directories.local_containers.exists()


@pytest.mark.parametrize(
    ("rule", "code", "restarts"),
    [
        (RestartRule(), 1, 0),
        (RestartRule(name="on-failure", maximum=3), 1, 3),
        (RestartRule(name="on-failure"), 0, 0),
    ],
)
async def test_restart_policies_hold_without_any_client(
    host: Host, rule: RestartRule, code: int, restarts: int
) -> None:
    engine = await host.engine()
    container_id = await started(engine, restart=rule)
    life = engine.find("web")
    for run in range(restarts + 1):
        await life.until(lambda run=run: life.is_running and life.runs == run)  # type: ignore[misc]
        host.runtime.end(container_id, code)
    await life.until(lambda: life.record.state == EXITED and life.runs == restarts + 1)
    assert life.record.restart_count == restarts
    assert host.pauses == [0.1, 0.2, 0.4][:restarts]


async def test_a_stopped_container_stays_stopped_whatever_its_policy(host: Host) -> None:
    engine = await host.engine()
    await started(engine, restart=RestartRule(name="always"))
    life = engine.find("web")
    await life.stop()
    assert (life.record.state, life.record.exit_code) == (EXITED, 128 + 15)
    await life.start()
    assert life.record.state == RUNNING
    host.runtime.obeys = False
    await life.stop(0)
    assert life.record.exit_code == 137


async def test_a_removed_container_still_tells_its_exit_code(host: Host) -> None:
    engine = await host.engine()
    container_id = (await engine.create(request("job", auto_remove=True))).id
    life = engine.find("job")
    gone = life.condition(containers.WAIT_CONDITION_REMOVED)
    await life.start()
    host.runtime.end(container_id, 42)
    await life.until(gone)
    assert life.record.exit_code == 42
    assert engine.records == {}


async def test_a_paused_container_can_be_stopped(host: Host) -> None:
    engine = await host.engine()
    await started(engine)
    life = engine.find("web")
    await life.pause()
    assert life.record.state == PAUSED
    with pytest.raises(FailedPrecondition, match="already paused"):
        await life.pause()
    await life.stop()
    assert life.record.state == EXITED


async def test_attached_clients_see_the_first_output(host: Host) -> None:
    engine = await host.engine()
    await engine.create(request("web"))
    life = engine.find("web")
    async with life.guests.coming(is_running=False) as guest:
        starting = asyncio.create_task(life.start())
        await guest.streams
        assert not any(entry.startswith("start") for entry in host.runtime.log)
        guest.connected.set()
        await starting
    assert life.record.state == RUNNING


async def test_running_containers_must_be_stopped_or_forced_out(host: Host) -> None:
    engine = await host.engine()
    await started(engine)
    with pytest.raises(FailedPrecondition, match="stop the container before removing"):
        await engine.find("web").remove(force=False, volumes=False)
    await engine.find("web").remove(force=True, volumes=False)
    assert engine.records == {}


async def test_anonymous_volumes_go_with_the_container_if_asked_for(host: Host) -> None:
    engine = await host.engine()
    host.images.config["Volumes"] = {"/cache": {}}
    spec = request("web")
    spec.spec.task.container.mounts.extend([volume("/data", "data"), volume("/tmp/x")])
    await engine.create(spec)
    names = {path.name for path in host.directories.volumes.iterdir() if not path.name.startswith(".")}
    assert "data" in names
    assert len(names) == 3
    await engine.find("web").remove(force=False, volumes=True)
    assert [path.name for path in host.directories.volumes.iterdir() if not path.name.startswith(".")] == ["data"]


async def test_networks_change_while_a_container_runs_and_stay_for_its_next_run(host: Host) -> None:
    engine = await host.engine()
    container_id = await started(engine)
    life = engine.find("web")
    hosts, own = Path(life.record.hosts_path), f"172.17.0.2\t{life.record.hostname}\n"
    hosts.write_text(f"127.0.0.1\tlocalhost\n{own}")
    await changes.connect(life, containers.LocalEndpointSpec(network="shop"), engine.parts)
    assert hosts.read_text() == f"127.0.0.1\tlocalhost\n{own}{own}"
    await changes.disconnect(life, "bridge", engine.parts)
    assert host.networks.attached[container_id] == ["shop"]
    assert [endpoint.network for endpoint in life.record.endpoints] == ["shop"]
    await life.restart(0, "")
    assert host.networks.attached[container_id] == ["shop"]
    with pytest.raises(PermissionDenied, match="already exists in network shop"):
        await changes.connect(life, containers.LocalEndpointSpec(network="shop"), engine.parts)


# ---------------------------------------------------------------------------------------------------- the next process


async def test_a_new_process_takes_up_what_runs(host: Host) -> None:
    before = await host.engine()
    container_id = await started(before)
    await before.close()
    engine = await host.engine()
    life = engine.find("web")
    assert life.record.state == RUNNING
    host.runtime.end(container_id, 5)
    await life.until(lambda: life.record.state == EXITED)
    assert life.record.exit_code == 5


async def test_what_ended_while_no_agent_ran_has_its_exit_code_and_its_policy(host: Host) -> None:
    before = await host.engine()
    ids = [
        await started(before, name, restart=RestartRule(name=rule)) for name, rule in (("aa", "no"), ("bb", "always"))
    ]
    await before.close()
    for container_id in ids:
        host.runtime.end(container_id, 9)
    engine = await host.engine()
    a, b = engine.find("aa"), engine.find("bb")
    await a.until(lambda: a.record.state == EXITED)
    assert a.record.exit_code == 9
    await b.until(lambda: b.record.state == RUNNING and b.record.restart_count == 1)


async def test_after_a_reboot_policies_decide(host: Host) -> None:
    """`always` starts even what somebody had stopped, `unless-stopped` does not, as in Docker."""
    before = await host.engine()
    for name, rule in (("a1", "always"), ("u1", "unless-stopped"), ("n1", "no"), ("r1", "unless-stopped")):
        await started(before, name, restart=RestartRule(name=rule))
    await before.find("a1").stop()
    await before.find("u1").stop()
    await before.close()
    host.runtime.held.clear()
    (host.directories.engine_run / "booted").unlink(missing_ok=True)
    engine = await host.engine()
    for name in ("a1", "r1"):
        life = engine.find(name)
        await life.until(lambda life=life: life.is_running)  # type: ignore[misc]
    life = engine.find("n1")
    await life.until(lambda: life.record.state == EXITED)
    assert engine.find("u1").record.state == EXITED


async def test_reboots_use_up_no_restart_attempts(host: Host) -> None:
    engine = await host.engine()
    container_id = await started(engine, restart=RestartRule(name="on-failure", maximum=1))
    for _ in range(3):
        await engine.close()
        host.runtime.held.clear()
        (host.directories.engine_run / "booted").unlink()
        engine = await host.engine()
        life = engine.find("web")
        await life.until(lambda life=life: life.runs == 1 and life.is_running)  # type: ignore[misc]
    host.runtime.end(container_id, 1)
    await life.until(lambda: life.runs == 2 and life.is_running)
    assert life.record.restart_count == 1


async def test_a_half_made_container_goes_and_a_removal_goes_on(host: Host) -> None:
    before = await host.engine()
    await before.create(request("web"))
    life = before.find("web")
    life.note(state=containers.LOCAL_CONTAINER_STATE_REMOVING)
    half = host.directories.container("f" * 64)
    half.mkdir()
    engine = await host.engine()
    if "web" in {record.name for record in engine.records.values()}:
        left = engine.find("web")
        await left.until(lambda: left.gone)
    assert engine.records == {}
    assert list(host.directories.local_containers.iterdir()) == []


async def test_a_restart_does_not_remove_a_container_that_goes_at_its_end(host: Host) -> None:
    engine = await host.engine()
    await started(engine, auto_remove=True)
    await engine.find("web").restart(0, "KILL")
    assert engine.find("web").is_running


async def test_the_next_agent_removes_a_container_that_should_have_gone_at_its_end(host: Host) -> None:
    engine = await host.engine()
    await engine.create(request("web", auto_remove=True))
    engine.find("web").note(state=EXITED)
    await engine.close()
    engine = await host.engine()
    await asyncio.gather(*(life.following for life in engine.lives.values() if life.following))
    assert not engine.lives and not host.images.rootfs


async def test_a_link_passes_variables_on(host: Host) -> None:
    engine = await host.engine()
    await started(engine, "postgres", task={"container": {"env": ["USER=ann"]}})
    await started(engine, endpoints=[{"network": "bridge", "links": ["postgres:my-db"]}])
    assert {"MY_DB_NAME=/web/my-db", "MY_DB_ENV_USER=ann"} <= set(engine.find("web").record.environment)


async def test_a_link_is_removed_with_its_variables(host: Host) -> None:
    engine = await host.engine()
    await started(engine, "db")
    await started(engine, endpoints=[containers.LocalEndpointSpec(network="bridge", links=["db:one", "/db:/web/two"])])
    record = engine.unlink("/web/two")
    assert record.spec.endpoints[0].links == ["db:one"]
    assert [text for text in record.spec.task.container.env if "_NAME=" in text] == ["ONE_NAME=/web/one"]
    with pytest.raises(NotFound, match="has no link two"):
        engine.unlink("web/two")
    with pytest.raises(InvalidArgument, match="write CONTAINER/ALIAS"):
        engine.unlink("web")


async def test_publishing_all_ports_takes_the_ranges_of_an_image(host: Host) -> None:
    host.images.config["ExposedPorts"] = {"70-71/tcp": {}, "9/sctp": {}}
    engine = await host.engine()
    await started(engine, publish_all=True)
    assert [port.container_port for port in launch.published(engine.find("web").record)] == [70, 71]


@pytest.mark.parametrize("name", ["x", "a b", ".hidden", "../up", "/absolute"])
async def test_a_volume_with_a_bad_name_is_not_made(host: Host, name: str) -> None:
    engine = await host.engine()
    with pytest.raises(InvalidArgument, match="is not a volume name"):
        await engine.create_volume(VolumeSpec(name=name))


async def test_a_container_is_not_made_for_another_platform_than_the_one_asked_for(host: Host) -> None:
    engine, asked = await host.engine(), request()
    for platform in ("linux", "linux/amd64", "linux/x86_64", "linux/amd64/v2", "amd64"):
        asked.platform = platform
        await engine.create(asked)
    asked.platform = "linux/arm64"
    with pytest.raises(InvalidArgument, match="is for linux/amd64 on this host, not for linux/arm64"):
        await engine.create(asked)


async def test_a_client_gets_the_exit_code_of_a_container_that_a_new_process_has_removed(host: Host) -> None:
    earlier = await host.engine()
    container_id = await started(earlier, auto_remove=True)
    await earlier.close()
    engine = await host.engine()
    life = engine.find(container_id)
    host.runtime.end(container_id, 7)
    await life.until(lambda: life.gone)
    answers = NodeContainersService(engine, lambda _: None).Wait(
        containers.WaitContainerRequest(reference=container_id), None
    )
    assert [(answer.ended, answer.exit_code) async for answer in answers] == [(True, 7)]


async def test_bad_cpus_are_refused_before_the_start(host: Host) -> None:
    engine, bad = await host.engine(), request("other", host=containers.HostAccess(cpus="9999"))
    with pytest.raises(InvalidArgument, match="CPUs are not available"):
        await engine.create(bad)
    with pytest.raises(InvalidArgument, match="CPUs are not available"):
        await changes.update(engine.find(await started(engine)), bad.spec, engine.parts)


async def test_advice_about_missing_things_is_not_about_services(host: Host) -> None:
    engine, device, bind = await host.engine(), request(), request()
    device.spec.task.container.devices.add(host="/dev/missing", container="/dev/missing")
    bind.spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/nonexistent/a", target="/a")
    for asked in (device, bind):
        with pytest.raises(InvalidArgument, match="on this node") as refusal:
            await engine.create(asked)
        assert "constrain" not in str(refusal.value)


async def test_a_failed_start_does_not_forget_the_networks_of_the_last_run(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = await host.engine()
    life = engine.find(await started(engine, network_mode="shop"))
    await life.stop(0)
    monkeypatch.setattr(host.networks, "attach", AsyncMock(side_effect=NotFound("network shop not found")))
    with pytest.raises(InvalidArgument):
        await life.start()
    assert [(one.network_id, one.address) for one in life.record.endpoints] == [("shop", "")]


async def test_a_missing_container_has_its_own_kind_of_error(host: Host) -> None:
    with pytest.raises(NotFound) as caught:
        (await host.engine()).find("db")
    assert caught.value.kind == "NoSuchContainer"


async def test_a_failed_update_sets_the_old_limits_again(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = await host.engine()
    await started(engine)
    update = AsyncMock(side_effect=[InternalError("was it killed?"), ()])
    monkeypatch.setattr(host.runtime, "update", update)
    with pytest.raises(InternalError):
        await changes.update(engine.find("web"), request(task={"limits": {"pids": 9}}).spec, engine.parts)
    assert [call.args[0].pids for call in update.call_args_list] == [9, 0]
    assert not engine.find("web").record.spec.task.limits.pids
