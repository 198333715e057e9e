"""Standalone containers: what happens to them, whatever happens to their host."""

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import (
    AlreadyExists,
    CommandNotExecutable,
    CommandNotFound,
    FailedPrecondition,
    InternalError,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
)
from swarm.basics.names import SINGLE_WRITER_LABEL
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import RestartRule
from swarm.v1.types_pb2 import VolumeSpec

from agent.containers.events import CREATED, EXITED, PAUSED, RUNNING
from agent.host.layout import ContainerOwner
from agent.standalone import changes, launch
from agent.standalone.containers import StandaloneContainers
from tests.support.agents.standalone import Host, host, records, request, volume
from tests.support.waiting import until

__all__ = ["host"]


async def started(agent: StandaloneContainers, name: str = "web", **spec: object) -> str:
    container_id = (await agent.create(request(name, **spec))).id
    await agent.find(name).start()
    return container_id


async def test_a_container_keeps_its_files_between_two_runs_and_goes_when_it_is_removed(host: Host) -> None:
    agent = await host.agent()
    container_id = (await agent.create(request("web"))).id
    controller = agent.find(container_id[:6])
    assert (len(container_id), controller.record.state, controller.record.command) == (64, CREATED, ["serve"])
    for code in (3, 0):
        await controller.start()
        assert controller.record.state == RUNNING
        assert host.networks.attached == {container_id: ["bridge"]}
        host.runtime.end(container_id, code)
        await controller.container.until(lambda: not controller.container.is_running)
        assert (controller.record.state, controller.record.exit_code) == (EXITED, code)
        assert host.images.rootfs == {container_id}
        assert host.networks.attached == {}
    await controller.remove(force=False, volumes=True)
    assert (records(agent), host.images.rootfs, host.runtime.held) == ({}, set(), {})
    assert not host.directories.container(container_id, ContainerOwner.STANDALONE).exists()


async def test_names_are_unique_and_found(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("web"))
    with pytest.raises(AlreadyExists, match='container name "/web" is already in use by container'):
        await agent.create(request("web"))
    with pytest.raises(InvalidArgument, match="Invalid container name"):
        await agent.create(request("a b"))
    with pytest.raises(InvalidArgument, match="at least two characters"):
        await agent.create(request("h"))
    with pytest.raises(NotFound, match="No such container: db"):
        agent.find("db")
    await agent.rename("web", "/front")
    assert agent.find("/front").record.name == "front"
    unnamed = await agent.create(request())
    assert "_" in agent.find(unnamed.id).record.name


async def test_a_missing_image_leaves_nothing(host: Host) -> None:
    agent = await host.agent()
    with pytest.raises(NotFound, match="No such image"):
        await agent.create(request("web", image="missing"))
    assert records(agent) == {}
    assert not host.directories.containers(ContainerOwner.STANDALONE).exists()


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
    agent = await host.agent()
    container_id = await started(agent, restart=rule)
    controller = agent.find("web")
    for run in range(restarts + 1):
        await controller.container.until(
            lambda run=run: controller.container.is_running and controller.container.runs == run
        )  # type: ignore[misc]
        host.runtime.end(container_id, code)
    await controller.container.until(
        lambda: controller.record.state == EXITED and controller.container.runs == restarts + 1
    )
    assert controller.record.restart_count == restarts
    assert host.pauses == [0.1, 0.2, 0.4][:restarts]


async def test_a_stopped_container_stays_stopped_whatever_its_policy(host: Host) -> None:
    agent = await host.agent()
    await started(agent, restart=RestartRule(name="always"))
    controller = agent.find("web")
    await controller.stop()
    assert (controller.record.state, controller.record.exit_code) == (EXITED, 128 + 15)
    await controller.start()
    assert controller.record.state == RUNNING
    host.runtime.obeys = False
    await controller.stop(0)
    assert controller.record.exit_code == 137


async def test_a_removed_container_still_reports_its_exit_code(host: Host) -> None:
    agent = await host.agent()
    container_id = (await agent.create(request("job", auto_remove=True))).id
    controller = agent.find("job")
    gone = controller.container.condition(containers.WAIT_CONDITION_REMOVED)
    await controller.start()
    host.runtime.end(container_id, 42)
    await controller.container.until(gone)
    assert controller.record.exit_code == 42
    assert records(agent) == {}


async def test_a_paused_container_can_be_stopped(host: Host) -> None:
    agent = await host.agent()
    await started(agent)
    controller = agent.find("web")
    await controller.pause()
    assert controller.record.state == PAUSED
    with pytest.raises(FailedPrecondition, match="already paused"):
        await controller.pause()
    await controller.stop()
    assert controller.record.state == EXITED


async def attach(host: Host, **second: bool) -> AsyncIterator[containers.AttachResponse]:
    """The responses after the first."""

    async def requests() -> AsyncIterator[containers.AttachRequest]:
        yield containers.AttachRequest(reference="web")
        yield containers.AttachRequest(connected=True, **second)

    responses = host.service.Attach(requests(), None)
    await anext(responses)
    return responses


async def test_an_attach_call_lasts_until_the_exit_only_on_request(host: Host) -> None:
    agent = await host.agent()
    await started(agent)
    controller = agent.find("web")
    assert len([each async for each in await attach(host)]) == 1

    responses = await attach(host, until_exit=True)
    await anext(responses)
    stopping = asyncio.create_task(controller.stop())
    assert await anext(responses, None) is None
    assert controller.record.state == EXITED
    await stopping


async def test_an_attach_call_ends_if_the_container_is_removed_before_its_start(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("web"))
    responses = await attach(host)
    await agent.find("web").remove(force=False, volumes=False)
    assert await anext(responses, None) is None


async def test_attached_clients_see_the_first_output(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("web"))
    controller = agent.find("web")
    with controller.clients.attach() as client:
        starting = asyncio.create_task(controller.start())
        await client.streams
        assert not any(entry.startswith("start") for entry in host.runtime.log)
        client.connected.set()
        await starting
    assert controller.record.state == RUNNING


async def test_running_containers_must_be_stopped_or_forced_out(host: Host) -> None:
    agent = await host.agent()
    await started(agent)
    with pytest.raises(FailedPrecondition, match="stop the container before removing"):
        await agent.find("web").remove(force=False, volumes=False)
    await agent.find("web").remove(force=True, volumes=False)
    assert records(agent) == {}


async def test_anonymous_volumes_go_with_the_container_if_asked_for(host: Host) -> None:
    agent = await host.agent()
    host.images.config["Volumes"] = {"/cache": {}}
    spec = request("web")
    spec.spec.task.container.mounts.extend([volume("/data", "data"), volume("/tmp/x")])
    await agent.create(spec)
    names = {path.name for path in host.directories.volumes.iterdir() if not path.name.startswith(".")}
    assert "data" in names
    assert len(names) == 3
    await agent.find("web").remove(force=False, volumes=True)
    assert [path.name for path in host.directories.volumes.iterdir() if not path.name.startswith(".")] == ["data"]


async def test_networks_change_while_a_container_runs_and_stay_for_its_next_run(host: Host) -> None:
    agent = await host.agent()
    container_id = await started(agent)
    controller = agent.find("web")
    hosts, own = Path(controller.record.hosts_path), f"172.17.0.2\t{controller.record.hostname}\n"
    hosts.write_text(f"127.0.0.1\tlocalhost\n{own}")
    await changes.connect(controller, containers.LocalEndpointSpec(network="shop"))
    assert hosts.read_text() == f"127.0.0.1\tlocalhost\n{own}{own}"
    await changes.disconnect(controller, "bridge")
    assert host.networks.attached[container_id] == ["shop"]
    assert [endpoint.network for endpoint in controller.record.endpoints] == ["shop"]
    await controller.restart(0)
    assert host.networks.attached[container_id] == ["shop"]
    with pytest.raises(PermissionDenied, match="already exists in network shop"):
        await changes.connect(controller, containers.LocalEndpointSpec(network="shop"))


async def test_an_exited_container_does_not_block_a_single_writer_volume(host: Host) -> None:
    agent, mount = await host.agent(), volume("/data", "data")
    mount.volume.spec.labels[SINGLE_WRITER_LABEL] = "true"
    await started(agent, "first", task={"container": {"mounts": [mount]}})
    with pytest.raises(InUse, match="allows a single writer"):
        await started(agent, "second", task={"container": {"mounts": [mount]}})
    await agent.find("first").stop()
    await agent.find("second").start()
    assert agent.find("second").record.state == RUNNING


@pytest.mark.parametrize(
    ("error", "exit_code"),
    [
        (CommandNotFound("x"), 127),
        (CommandNotExecutable("x"), 126),
        (FailedPrecondition("a mount: permission denied"), 128),
    ],
)
async def test_the_type_of_a_start_error_decides_the_exit_code(host: Host, error: SwarmError, exit_code: int) -> None:
    agent, host.runtime.create_error = await host.agent(), error
    with pytest.raises(type(error)):
        await started(agent)
    assert (agent.find("web").record.state, agent.find("web").record.exit_code) == (CREATED, exit_code)


# ---------------------------------------------------------------------------------------------------- the next process


async def test_a_new_process_takes_up_what_runs(host: Host) -> None:
    before = await host.agent()
    container_id = await started(before)
    await before.close()
    agent = await host.agent()
    controller = agent.find("web")
    assert controller.record.state == RUNNING
    host.runtime.end(container_id, 5)
    await controller.container.until(lambda: controller.record.state == EXITED)
    assert controller.record.exit_code == 5


async def test_what_ended_while_no_agent_ran_has_its_exit_code_and_its_policy(host: Host) -> None:
    before = await host.agent()
    ids = [
        await started(before, name, restart=RestartRule(name=rule)) for name, rule in (("aa", "no"), ("bb", "always"))
    ]
    await before.close()
    for container_id in ids:
        host.runtime.end(container_id, 9)
    agent = await host.agent()
    a, b = agent.find("aa"), agent.find("bb")
    await a.container.until(lambda: a.record.state == EXITED)
    assert a.record.exit_code == 9
    await b.container.until(lambda: b.record.state == RUNNING and b.record.restart_count == 1)


async def test_after_a_reboot_policies_decide(host: Host) -> None:
    """`always` starts even what a user had stopped, `unless-stopped` does not, as in Docker."""
    before = await host.agent()
    for name, rule in (("a1", "always"), ("u1", "unless-stopped"), ("n1", "no"), ("r1", "unless-stopped")):
        await started(before, name, restart=RestartRule(name=rule))
    await before.find("a1").stop()
    await before.find("u1").stop()
    await before.close()
    host.runtime.held.clear()
    (host.directories.run_of(ContainerOwner.STANDALONE) / "booted").unlink(missing_ok=True)
    agent = await host.agent()
    for name in ("a1", "r1"):
        controller = agent.find(name)
        await controller.container.until(lambda controller=controller: controller.container.is_running)  # type: ignore[misc]
    controller = agent.find("n1")
    await controller.container.until(lambda: controller.record.state == EXITED)
    assert agent.find("u1").record.state == EXITED


async def test_a_shutdown_stops_all_containers_and_their_policies_apply_after_the_boot(host: Host) -> None:
    """As in Docker, `on-failure` starts only a container that did not exit with 0."""
    before, host.runtime.obeys = await host.agent(), False
    policies = {"always": "always", "paused": "unless-stopped", "no": "no", "bad": "on-failure", "good": "on-failure"}
    ids = {name: await started(before, name, restart=RestartRule(name=rule)) for name, rule in policies.items()}
    await before.find("paused").pause()
    stopping = asyncio.create_task(before.stop_with_host())
    await until(lambda: all(host.runtime.held[id_].signals == [signal.SIGTERM] for id_ in ids.values()))
    for name, id_ in ids.items():
        host.runtime.end(id_, 143 if name == "bad" else 0)
    await stopping
    await asyncio.gather(*(controller.supervising for controller in before.controllers()))
    assert not host.runtime.held
    with pytest.raises(FailedPrecondition, match="the host is shutting down"):
        await before.find("no").start()
    await before.close()

    (host.directories.run_of(ContainerOwner.STANDALONE) / "booted").unlink()
    agent = await host.agent()
    await until(lambda: all(agent.find(name).container.is_running for name in ("always", "paused", "bad")))
    await asyncio.gather(*(agent.find(name).supervising for name in ("no", "good")))
    assert [agent.find(name).record.state for name in ("no", "good")] == [EXITED, EXITED]
    assert not any(record.restart_count for record in records(agent).values())


async def test_reboots_use_up_no_restart_attempts(host: Host) -> None:
    agent = await host.agent()
    container_id = await started(agent, restart=RestartRule(name="on-failure", maximum=1))
    for _ in range(3):
        await agent.close()
        host.runtime.held.clear()
        (host.directories.run_of(ContainerOwner.STANDALONE) / "booted").unlink()
        agent = await host.agent()
        controller = agent.find("web")
        await controller.container.until(
            lambda controller=controller: controller.container.runs == 1 and controller.container.is_running
        )  # type: ignore[misc]
    host.runtime.end(container_id, 1)
    await controller.container.until(lambda: controller.container.runs == 2 and controller.container.is_running)
    assert controller.record.restart_count == 1


async def test_a_half_created_container_is_removed_and_a_removal_resumes(host: Host) -> None:
    before = await host.agent()
    await before.create(request("web"))
    controller = before.find("web")
    controller.save(state=containers.LOCAL_CONTAINER_STATE_REMOVING)
    half = host.directories.container("f" * 64, ContainerOwner.STANDALONE)
    half.mkdir()
    agent = await host.agent()
    if "web" in {record.name for record in records(agent).values()}:
        left = agent.find("web")
        await left.container.until(lambda: left.container.is_removed)
    assert records(agent) == {}
    assert list(host.directories.containers(ContainerOwner.STANDALONE).iterdir()) == []


async def test_a_restart_continues_if_its_client_is_gone(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = await host.agent()
    await started(agent)
    controller = agent.find("web")
    stop = controller.stop

    async def stop_and_lose_client(timeout: float, signal_number: int) -> None:
        await stop(timeout, signal_number)
        call.cancel()
        await asyncio.sleep(0)

    monkeypatch.setattr(controller, "stop", stop_and_lose_client)
    call = asyncio.create_task(controller.restart(0, 9))
    await asyncio.wait([call])
    assert call.cancelled() and controller.container.is_running


async def test_a_restart_does_not_remove_a_container_that_goes_at_its_end(host: Host) -> None:
    agent = await host.agent()
    await started(agent, auto_remove=True)
    await agent.find("web").restart(0, 9)
    assert agent.find("web").container.is_running


async def test_the_next_agent_removes_a_container_that_should_have_gone_at_its_end(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("web", auto_remove=True))
    agent.find("web").save(state=EXITED)
    await agent.close()
    agent = await host.agent()
    await asyncio.gather(*(controller.supervising for controller in agent.controllers() if controller.supervising))
    assert not agent.controllers() and not host.images.rootfs


async def test_a_link_passes_variables_on(host: Host) -> None:
    agent = await host.agent()
    await started(agent, "postgres", task={"container": {"env": ["USER=ann"]}})
    await started(agent, endpoints=[{"network": "bridge", "links": ["postgres:my-db"]}])
    assert {"MY_DB_NAME=/web/my-db", "MY_DB_ENV_USER=ann"} <= set(agent.find("web").record.environment)


async def test_a_link_is_removed_with_its_variables(host: Host) -> None:
    agent = await host.agent()
    await started(agent, "db")
    await started(agent, endpoints=[containers.LocalEndpointSpec(network="bridge", links=["db:one", "/db:/web/two"])])
    record = await agent.unlink("/web/two")
    assert record.spec.endpoints[0].links == ["db:one"]
    assert [text for text in record.spec.task.container.env if "_NAME=" in text] == ["ONE_NAME=/web/one"]
    with pytest.raises(NotFound, match="has no link two"):
        await agent.unlink("web/two")
    with pytest.raises(InvalidArgument, match="write CONTAINER/ALIAS"):
        await agent.unlink("web")


async def test_publishing_all_ports_takes_the_ranges_of_an_image(host: Host) -> None:
    host.images.config["ExposedPorts"] = {"70-71/tcp": {}, "9/sctp": {}}
    agent = await host.agent()
    await started(agent, publish_all=True)
    assert [port.container_port for port in launch.published(agent.find("web").record)] == [70, 71]


@pytest.mark.parametrize("name", ["x", "a b", ".hidden", "../up", "/absolute"])
async def test_a_volume_with_a_bad_name_is_not_made(host: Host, name: str) -> None:
    agent = await host.agent()
    with pytest.raises(InvalidArgument, match="is not a volume name"):
        await agent.create_volume(VolumeSpec(name=name))


async def test_a_container_is_not_made_for_another_platform_than_the_one_asked_for(host: Host) -> None:
    agent, asked = await host.agent(), request()
    for platform in ("linux", "linux/amd64", "linux/x86_64", "linux/amd64/v2", "amd64"):
        asked.platform = platform
        await agent.create(asked)
    asked.platform = "linux/arm64"
    with pytest.raises(InvalidArgument, match="is for linux/amd64 on this host, not for linux/arm64"):
        await agent.create(asked)


async def test_a_client_gets_the_exit_code_of_a_container_that_a_new_process_has_removed(host: Host) -> None:
    earlier = await host.agent()
    container_id = await started(earlier, auto_remove=True)
    await earlier.close()
    agent = await host.agent()
    controller = agent.find(container_id)
    host.runtime.end(container_id, 7)
    await controller.container.until(lambda: controller.container.is_removed)
    answers = host.service.Wait(containers.WaitContainerRequest(reference=container_id), None)
    assert [(answer.ended, answer.exit_code) async for answer in answers] == [(True, 7)]


async def test_bad_cpus_are_refused_before_the_start(host: Host) -> None:
    agent, bad = await host.agent(), request("other", host=containers.HostAccess(cpus="9999"))
    with pytest.raises(InvalidArgument, match="CPUs are not available"):
        await agent.create(bad)
    with pytest.raises(InvalidArgument, match="CPUs are not available"):
        await changes.update(agent.find(await started(agent)), bad.spec)


async def test_advice_about_missing_things_is_not_about_services(host: Host) -> None:
    agent, device, bind = await host.agent(), request(), request()
    device.spec.task.container.devices.add(host="/dev/missing", container="/dev/missing")
    bind.spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/nonexistent/a", target="/a")
    for asked in (device, bind):
        with pytest.raises(InvalidArgument, match="on this node") as refusal:
            await agent.create(asked)
        assert "constrain" not in str(refusal.value)


async def test_a_failed_start_does_not_forget_the_networks_of_the_last_run(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = await host.agent()
    controller = agent.find(await started(agent, network_mode="shop"))
    await controller.stop(0)
    monkeypatch.setattr(host.networks, "attach", AsyncMock(side_effect=NotFound("network shop not found")))
    with pytest.raises(InvalidArgument):
        await controller.start()
    assert [(one.network_id, one.address) for one in controller.record.endpoints] == [("shop", "")]


async def test_a_missing_container_has_its_own_kind_of_error(host: Host) -> None:
    with pytest.raises(NotFound) as caught:
        (await host.agent()).find("db")
    assert caught.value.kind == "NoSuchContainer"


async def test_a_failed_update_sets_the_old_limits_again(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = await host.agent()
    await started(agent)
    update = AsyncMock(side_effect=[InternalError("was it killed?"), ()])
    monkeypatch.setattr(host.runtime, "update", update)
    with pytest.raises(InternalError):
        await changes.update(agent.find("web"), request(task={"limits": {"pids": 9}}).spec)
    assert [call.args[0].pids for call in update.call_args_list] == [9, 0]
    assert not agent.find("web").record.spec.task.limits.pids


async def test_a_container_gets_the_mounts_of_another_one(host: Host) -> None:
    agent = await host.agent()
    owner = request("owner")
    owner.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    await agent.create(owner)
    await agent.create(request("reader", host=containers.HostAccess(volumes_from=["owner:ro"])))
    mounts = agent.find("reader").record.mounts
    assert [(mount.name, mount.target, mount.read_only) for mount in mounts] == [("data", "/data", True)]


@pytest.mark.parametrize(("part", "step"), [("runtime", "wait"), ("images", "unmount")])
async def test_the_restart_policy_outlasts_an_unexpected_error(host: Host, monkeypatch, part: str, step: str) -> None:
    async def fail_once(*_: object) -> None:
        monkeypatch.undo()
        raise RuntimeError("unexpected")

    agent = await host.agent()
    await agent.create(request("web", restart={"name": "always"}))
    controller = agent.find("web")
    monkeypatch.setattr(getattr(host, part), step, fail_once)
    await controller.start()
    host.runtime.end(controller.id, 1)
    async with asyncio.timeout(20):
        await controller.container.until(lambda: controller.container.runs == 1 and controller.container.is_running)
    (problem,) = controller.backends.loops.problems()
    assert "RuntimeError: unexpected" in problem.problem
