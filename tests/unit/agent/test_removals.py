"""What the removal of containers, images and volumes syncs, and when their files are deleted."""

import os
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import patch

import pytest
from swarm.basics.clock import SystemClock
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.layout import ContainerOwner
from agent.services.containers import NodeContainersService
from agent.services.volumes import NodeVolumesService
from agent.standalone.records import Records
from tests.support.agents.standalone import Host, request
from tests.support.images.generated_store import id_of, store
from tests.support.trash import trash_of


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    made = Host(tmp_path)
    yield made
    await made.close()


@pytest.mark.parametrize("auto_remove", [False, True])
async def test_a_container_goes_with_one_sync_and_its_secrets_go_at_once(host: Host, auto_remove: bool) -> None:
    agent = await host.agent()
    id_ = (await agent.create(request("web", auto_remove=auto_remove))).id
    (secrets := host.directories.files / id_).mkdir(parents=True, exist_ok=True)
    (secrets / "password").touch()
    with trash_of(host.directories.state) as in_trash, patch.object(os, "fsync", wraps=os.fsync) as syncs:
        await agent.find("web").remove(force=False, volumes=False)
        assert syncs.call_count == 1
        assert not host.directories.container(id_, ContainerOwner.STANDALONE).exists() and not secrets.exists()
        assert in_trash() and "password" not in in_trash()


async def test_a_container_stays_removed_if_a_power_cut_loses_all_after_its_sync(host: Host) -> None:
    agent, records = await host.agent(), Records(host.directories)
    await agent.create(request("web"))
    agent.find("web").save(state=containers.LOCAL_CONTAINER_STATE_REMOVING)
    assert [each.state for each in records.load()] == [containers.LOCAL_CONTAINER_STATE_REMOVING]


async def test_a_prune_of_containers_answers_when_the_space_is_free(host: Host) -> None:
    agent = await host.agent()
    service = NodeContainersService(host.engine, agent)
    for name in ("one", "two"):
        await agent.create(request(name))
    with trash_of(host.directories.state) as in_trash:
        await service.Remove(containers.RemoveContainerRequest(reference="one", frees_space=True), None)
        assert not in_trash()
        await service.Remove(containers.RemoveContainerRequest(reference="two"), None)
        assert in_trash()
        await service.ReportEvent(containers.LocalEvent(type="container", action="prune"), None)
        assert not in_trash()


async def test_a_volume_goes_with_one_sync_and_its_reported_bytes_are_free(host: Host) -> None:
    await host.agent()
    volumes = host.engine.backends.volumes
    service = NodeVolumesService(volumes, None, SystemClock(), None)
    for name in ("one", "two"):
        await volumes.create(VolumeSpec(name=name))
        (volumes.path(name) / "rows").write_text("rows")
    with trash_of(host.directories.state) as in_trash, patch.object(os, "fsync", wraps=os.fsync) as syncs:
        await service.Remove(node.RemoveNodeVolumeRequest(name="one", without_size=True), None)
        assert (syncs.call_count, in_trash()) == (1, ["rows"])
        assert [each.spec.name for each in await volumes.listed(sizes=True)] == ["two"]
        assert (await service.Remove(node.RemoveNodeVolumeRequest(name="two"), None)).reclaimed_bytes
        assert not in_trash()


async def test_the_files_of_an_image_wait_in_the_trash_until_a_prune(tmp_path: Path) -> None:
    images, layers = store(tmp_path, 1)
    with trash_of(tmp_path) as in_trash:
        await images.remove(id_of(0), force=False)
        assert not layers.records() and in_trash() == ["link", "names"]
        await images.prune(every=False)
        assert not in_trash()
