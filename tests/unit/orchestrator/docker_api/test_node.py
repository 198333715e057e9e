"""The API of one node. The node is a fake with the containers, images and volumes of one host."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import AlreadyExists, Conflict, FailedPrecondition, NotFound, Unavailable
from swarm.host.summary import NodeSummary
from swarm.identity.peers import Peer, Role
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types
from swarm.v1.build_cache_pb2 import BuildCacheRecord, BuildCacheRecords

from orchestrator.docker_api.apis import api_of_node
from orchestrator.docker_api.remote import RemoteManagers, acting
from tests.support.docker_api.calls import Answer, ask, document

IMAGE = node.ImageInfo(id="sha256:" + "e" * 64, names=["docker.io/library/alpine:latest"], created_at=timestamp(5))


class Containers:
    """As `NodeContainers` answers, for one container at a time."""

    def __init__(self) -> None:
        self.known: dict[str, containers.LocalContainer] = {}
        self.calls: list[Any] = []

    def _get(self, request: Any) -> containers.LocalContainer:
        self.calls.append(request)
        for each in self.known.values():
            if request.reference in (each.id, each.name, each.id[:12]):
                return each
        raise NotFound(f"No such container: {request.reference}")

    async def Create(self, request: Any, timeout: float) -> containers.CreateContainerResponse:
        self.calls.append(request)
        if request.spec.task.container.image != "alpine":
            raise NotFound(f"image docker.io/library/{request.spec.task.container.image}:latest is not on this node")
        if any(each.name == request.name for each in self.known.values()):
            raise AlreadyExists(f'Conflict. The container name "/{request.name}" is already in use')
        id_ = f"{len(self.known) + 1:064x}"
        self.known[id_] = containers.LocalContainer(
            id=id_, name=request.name, spec=request.spec, state=containers.LOCAL_CONTAINER_STATE_CREATED
        )
        return containers.CreateContainerResponse(id=id_)

    async def ReportEvent(self, request: Any) -> None:
        pass

    async def Get(self, request: Any) -> containers.LocalContainer:
        return self._get(request)

    async def List(self, request: Any) -> containers.ListContainersResponse:
        return containers.ListContainersResponse(containers=self.known.values())

    async def Start(self, request: Any, timeout: float) -> containers.LocalContainer:
        each = self._get(request)
        if each.state != containers.LOCAL_CONTAINER_STATE_RUNNING:
            each.state = containers.LOCAL_CONTAINER_STATE_RUNNING
            each.started_at.CopyFrom(timestamp(2**31))
        else:
            each.started_at.CopyFrom(timestamp(1))
        return each

    async def Stop(self, request: Any, timeout: float) -> containers.LocalContainer:
        each = self._get(request)
        was_running = each.state == containers.LOCAL_CONTAINER_STATE_RUNNING
        each.state = containers.LOCAL_CONTAINER_STATE_EXITED
        each.finished_at.CopyFrom(timestamp(2**31 if was_running else 1))
        return each

    async def Remove(self, request: Any, timeout: float) -> containers.LocalContainer:
        each = self._get(request)
        if each.state == containers.LOCAL_CONTAINER_STATE_RUNNING and not request.force:
            raise FailedPrecondition("cannot remove container: container is running")
        return self.known.pop(each.id)

    async def Update(self, request: Any) -> containers.UpdateContainerResponse:
        self._get(request).spec.CopyFrom(request.spec)
        return containers.UpdateContainerResponse()

    async def Wait(self, request: Any) -> AsyncIterator[containers.WaitContainerResponse]:
        self._get(request)
        yield containers.WaitContainerResponse()
        yield containers.WaitContainerResponse(ended=True, exit_code=3)

    async def ReadFiles(self, request: Any) -> AsyncIterator[containers.FileChunk]:
        if request.path != "/etc":
            raise NotFound("no such file")
        yield containers.FileChunk(status=containers.FileStatus(name="etc", mode=0o40755))
        yield containers.FileChunk(data=b"tar")


class Images:
    async def ListBuildCache(self, request: Any) -> BuildCacheRecords:
        return BuildCacheRecords(records=[BuildCacheRecord(id="c", description="RUN login secret", size_bytes=5)])

    async def PruneBuildCache(self, request: Any, timeout: float) -> BuildCacheRecords:
        assert (request.all, request.keep_bytes, request.until.seconds) == (True, 3, 100)
        return await self.ListBuildCache(request)

    async def List(self, request: Any) -> node.ListImagesResponse:
        sizes = {"total_bytes": 9, "shared_bytes": {IMAGE.id: 4}} if request.sharing else {}
        return node.ListImagesResponse(images=[IMAGE], **sizes)

    async def Inspect(self, request: Any) -> node.InspectImageResponse:
        if request.reference not in ("alpine", IMAGE.id):
            raise NotFound("image docker.io/library/x is not on this node")
        return node.InspectImageResponse(image=IMAGE, config="{}", document="{}")

    async def Pull(self, request: Any) -> AsyncIterator[node.ImageProgress]:
        yield node.ImageProgress(line=f"Trying to pull docker.io/library/{request.reference}...")
        if "alpine" not in request.reference:
            raise NotFound(f"image {request.reference} was not found; push it to that registry first")
        yield node.ImageProgress(line="Copying blob sha256:0123456789abcdef")
        yield node.ImageProgress(image_id=IMAGE.id, digest="sha256:d")


class Volumes:
    async def List(self, request: Any) -> node.ListNodeVolumesResponse:
        return node.ListNodeVolumesResponse(
            volumes=[control.VolumeOnNode(spec=types.VolumeSpec(name="data"), mountpoint="/srv/data")]
        )


class Inside:
    async def Look(self, request: Any) -> inside.LookResponse:
        used = inside.TaskUsage(task_id=request.references[0], cpu_seconds=2, memory_bytes=7)
        return inside.LookResponse(tasks=[used], hosts=[inside.HostUsage(at=10, cpus=2)])


class Membership:
    async def GetState(self, request: Any) -> node.LocalState:
        return node.LocalState(state="inactive")


@pytest.fixture
def host() -> Any:
    return SimpleNamespace(
        containers=Containers(),
        images=Images(),
        volumes=Volumes(),
        inside=Inside(),
        membership=Membership(),
        summary=AsyncMock(return_value=NodeSummary("inactive", "", "", "")),
    )


@pytest.fixture
def api(host: Any) -> Any:
    return api_of_node(RemoteManagers(lambda: []), host)


async def created(api: Any, name: str = "web", **body: Any) -> Answer:
    return await ask(api, "POST", "/containers/create", {"Image": "alpine", **body}, name=name)


async def streamed(api: Any, method: str, path: str, **query: str) -> list[Any]:
    answer = await document(api, method, path, **query)
    assert not isinstance(answer.body, bytes), answer.body
    return [json.loads(line) for line in b"".join([part async for part in answer.body]).splitlines()]


async def test_the_lifecycle_of_a_container(api: Any) -> None:
    answer = await created(api, HostConfig={"BlkioWeight": 5})
    assert answer == (201, {"Id": "1".zfill(64), "Warnings": ["BlkioWeight is not supported and was ignored"]})
    assert (await created(api)).status == 409
    assert (await ask(api, "POST", "/containers/web/start")).status == 204
    assert (await ask(api, "POST", "/containers/web/start")).status == 304
    assert (await ask(api, "DELETE", "/containers/web")).status == 409
    assert (await ask(api, "POST", "/containers/web/stop?t=-1")).status == 204
    assert (await ask(api, "POST", "/containers/web/stop")).status == 304
    assert [each["Names"] for each in (await ask(api, "GET", "/containers/json", all="1")).json] == [["/web"]]
    assert (await ask(api, "GET", "/containers/json")).json == []
    assert (await ask(api, "DELETE", "/containers/web")).status == 204
    assert await ask(api, "GET", "/containers/web/json") == (404, {"message": "No such container: web"})


async def test_clients_pull_a_missing_image_because_of_these_words(api: Any) -> None:
    assert await created(api, Image="docker.io/library/nginx") == (404, {"message": "No such image: nginx"})


async def test_the_first_part_of_wait_says_that_the_engine_watches(api: Any) -> None:
    await created(api)
    answer = await document(api, "POST", "/containers/web/wait?condition=next-exit")
    assert not isinstance(answer.body, bytes)
    assert [part async for part in answer.body] == [b"", b'{"StatusCode": 3}\r\n']
    assert (await ask(api, "POST", "/containers/web/wait?condition=never")).status == 400


async def test_wait_gets_the_exit_code_after_a_restart_of_swarmd(api: Any, host: Any) -> None:
    conditions: list[int] = []

    async def wait(request: Any) -> AsyncIterator[containers.WaitContainerResponse]:
        conditions.append(request.condition)
        if len(conditions) == 1:
            yield containers.WaitContainerResponse()
            raise Unavailable("the connection broke")
        yield containers.WaitContainerResponse(ended=True, exit_code=3)

    await created(api)
    host.containers.Wait = wait
    assert await streamed(api, "POST", "/containers/web/wait", condition="next-exit") == [{"StatusCode": 3}]
    assert conditions == [containers.WAIT_CONDITION_NEXT_EXIT, containers.WAIT_CONDITION_NOT_RUNNING]


async def test_an_update_keeps_the_other_settings(api: Any, host: Any) -> None:
    await created(api, Env=["A=1"], HostConfig={"Memory": 64 << 20})
    assert (await ask(api, "POST", "/containers/web/update", {"NanoCpus": 10**9})).json == {"Warnings": None}
    shown = (await ask(api, "GET", "/containers/web/json")).json
    assert (shown["HostConfig"]["NanoCpus"], shown["HostConfig"]["Memory"]) == (10**9, 64 << 20)
    assert shown["Config"]["Env"] == ["A=1"]


@pytest.mark.parametrize(
    ("first", "second"), [({"NanoCpus": 10**9}, {"CpuQuota": 50_000}), ({"CpuQuota": 50_000}, {"NanoCpus": 10**9})]
)
async def test_an_update_replaces_the_cpu_limit_in_its_other_form(api: Any, host: Any, first: Any, second: Any) -> None:
    await created(api, HostConfig=first)
    assert await ask(api, "POST", "/containers/web/update", second) == (200, {"Warnings": None})
    (spec,) = (each.spec for each in host.containers.known.values())
    assert (spec.task.limits.nano_cpus, spec.host.cpu_quota) == (second.get("NanoCpus", 0), second.get("CpuQuota", 0))


async def test_of_two_cpu_limits_in_one_request_the_ignored_one_is_named(api: Any) -> None:
    both = {"NanoCpus": 10**9, "CpuQuota": 50_000}
    for answer in await created(api, HostConfig=both), await ask(api, "POST", "/containers/web/update", both):
        assert answer.json.get("Warnings") == ["NanoCpus has no effect beside CpuQuota"]


@pytest.mark.parametrize(
    ("key", "value"), [("Dns", ["192.0.2.1"]), ("ExtraHosts", ["db:192.0.2.1"]), ("PublishAllPorts", True)]
)
async def test_settings_without_effect_in_the_network_of_another_container_are_named(
    api: Any, key: str, value: Any
) -> None:
    answer = await created(api, HostConfig={"NetworkMode": "container:db", key: value})
    assert answer.json.get("Warnings") == [f"{key} has no effect in the network container:db"]


async def test_a_container_without_logs_and_a_time_without_events_give_empty_streams(api: Any, host: Any) -> None:
    async def nothing(*_: Any, **__: Any) -> AsyncIterator[Any]:
        for each in ():
            yield each

    host.logs, host.containers.Events = SimpleNamespace(TaskLogs=nothing), nothing
    await created(api, HostConfig={"LogConfig": {"Type": "none"}})
    assert await streamed(api, "GET", "/containers/web/logs", stdout="1") == []
    assert await streamed(api, "GET", "/events", since="20", until="10", filters='{"scope": ["local"]}') == []


@pytest.mark.parametrize("kind", ["", "application/x-www-form-urlencoded", "text/plain"])
@pytest.mark.parametrize("header", ["", "origin", "sec-fetch-site"])
async def test_only_browsers_must_declare_json(api: Any, kind: str, header: str) -> None:
    headers = {"content-type": kind, **({header: "null"} if header else {})}
    answer = await ask(api, "POST", "/containers/create", {"Image": "alpine"}, headers, name="one")
    assert answer.status == (400 if header else 201)
    headers["content-type"] = "application/json; charset=utf-8"
    assert (await ask(api, "POST", "/containers/create", {"Image": "alpine"}, headers, name="two")).status == 201


async def test_files(api: Any) -> None:
    await created(api)
    answer = await document(api, "GET", "/containers/web/archive?path=/etc")
    assert "X-Docker-Container-Path-Stat" in answer.headers
    assert await ask(api, "HEAD", "/containers/web/archive?path=/none") == (
        404,
        {"message": "Could not find the file /none in container web"},
    )


async def test_stats_have_two_cpu_samples(api: Any) -> None:
    await created(api)
    used = (await ask(api, "GET", "/containers/web/stats", stream="0", **{"one-shot": "1"})).json
    assert used["cpu_stats"]["system_cpu_usage"] == 20 * 10**9
    assert used["precpu_stats"]["online_cpus"] == 0


@pytest.mark.parametrize("path", ["/images/load", "/images/create"])
async def test_an_archive_that_announces_too_many_bytes_is_refused(api: Any, path: str) -> None:
    answer = await ask(api, "POST", path, headers={"content-length": str(17 << 30)}, fromSrc="-")
    assert "larger than the 16384 MiB" in answer.json["message"]


async def test_pulls(api: Any) -> None:
    lines = await streamed(api, "POST", "/images/create", fromImage="docker.io/library/alpine", tag="latest")
    assert [line["status"] for line in lines] == [
        "Pulling from alpine",
        "Pulling fs layer",
        "Pull complete",
        "Digest: sha256:d",
        "Status: Downloaded newer image for alpine:latest",
    ]
    assert (await ask(api, "POST", "/images/create", fromImage="nginx", tag="1")).status == 404


async def test_a_pull_without_progress_still_names_its_repository(api: Any, host: Any) -> None:
    async def pull(request: Any) -> AsyncIterator[node.ImageProgress]:
        yield node.ImageProgress(image_id=IMAGE.id)

    host.images.Pull = pull
    lines = await streamed(api, "POST", "/images/create", fromImage="alpine", tag="3")
    assert lines[0] == {"status": "Pulling from alpine", "id": "3"}


async def test_a_push_tells_the_size_of_the_manifest(api: Any, host: Any) -> None:
    async def push(request: Any) -> AsyncIterator[node.ImageProgress]:
        yield node.ImageProgress(digest="sha256:d", manifest_bytes=528 if request.with_manifest_size else 0)

    host.images.Push = push
    host.images.List = AsyncMock(return_value=node.ListImagesResponse(images=[node.ImageInfo(names=["r.test/a:1"])]))
    *_, said, result = await streamed(api, "POST", "/images/r.test/a/push", tag="1")
    assert said["status"] == "1: digest: sha256:d size: 528" and result["aux"]["Size"] == 528


async def test_an_export_comes_through_a_pipe(api: Any, host: Any) -> None:
    async def export(request: Any) -> AsyncIterator[containers.FileChunk]:
        Path(request.pipe).write_bytes(b'{"in": "the pipe"}')
        yield containers.FileChunk()

    await created(api)
    host.containers.Export = export
    assert await streamed(api, "GET", "/containers/web/export") == [{"in": "the pipe"}]


async def test_the_removal_of_an_image_is_one_call(api: Any, host: Any) -> None:
    removed = node.RemoveImageResponse(image_id=IMAGE.id, untagged=["docker.io/library/web:1"], is_deleted=True)
    host.images.Remove = AsyncMock(side_effect=[removed, NotFound("image web:1 is not on this node")])
    assert (await ask(api, "DELETE", "/images/web:1")).json == [{"Untagged": "web:1"}, {"Deleted": IMAGE.id}]
    assert (await ask(api, "DELETE", "/images/web:1")).json["message"] == "No such image: web:1"


async def test_another_platform_is_not_ignored(api: Any, host: Any) -> None:
    host.images.Inspect = AsyncMock(return_value=node.InspectImageResponse(image=IMAGE, architecture="mips"))
    assert await streamed(api, "POST", "/images/create", fromImage="alpine", platform="linux/mips")
    refused = await ask(api, "POST", "/images/create", fromImage="alpine", platform="linux/s390x")
    assert refused.status == 400 and "is for linux/mips on this host, not for linux/s390x" in refused.json["message"]
    refused = await ask(api, "POST", "/images/create", fromSrc="-", platform="linux/s390x")
    assert "its own platform only" in refused.json["message"]


async def test_images_and_volumes(api: Any) -> None:
    assert [each["RepoTags"] for each in (await ask(api, "GET", "/images/json")).json] == [["alpine:latest"]]
    assert (await ask(api, "GET", "/images/alpine/json")).json["Id"] == IMAGE.id
    assert (await ask(api, "GET", "/images/none/json")).json == {"message": "No such image: none"}
    assert (await ask(api, "GET", "/volumes/data")).json["Mountpoint"] == "/srv/data"
    assert (await ask(api, "GET", "/volumes/none")).status == 404


async def test_disk_usage(api: Any) -> None:
    found = (await ask(api, "GET", "/system/df")).json
    assert [len(found[key]) for key in ("Images", "Containers", "Volumes", "BuildCache")] == [1, 0, 1, 1]
    assert (found["LayersSize"], found["Images"][0]["SharedSize"]) == (9, 4)
    assert found["BuildCache"][0]["Description"] == "RUN login secret"
    pruned = await ask(api, "POST", "/build/prune?all=1&keep-storage=3", filters='{"until": ["100"]}')
    assert pruned.json == {"CachesDeleted": ["c"], "SpaceReclaimed": 5}
    acting.set(Peer("guest", Role.VIEWER, "c"))
    assert (await ask(api, "GET", "/system/df?type=build-cache")).json["BuildCache"][0]["Description"] == ""


async def test_malformed_values_are_the_fault_of_the_client(api: Any) -> None:
    await created(api)
    assert (await ask(api, "GET", "/containers/web/archive?path=/%00")).status == 400
    assert (await ask(api, "POST", "/containers/web/update", {"RestartPolicy": 5})).status == 400


async def test_a_local_network_does_not_take_the_name_of_one_of_the_swarm(
    api: Any, host: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.containers.CreateNetwork = AsyncMock(return_value=containers.LocalNetwork(id="1"))
    assert (await ask(api, "POST", "/networks/create", {"Name": "shop"})).status == 201, "no manager runs here"
    monkeypatch.setattr("orchestrator.docker_api.swarm.networks.networks", AsyncMock(return_value=[{"Name": "proxy"}]))
    assert (await ask(api, "POST", "/networks/create", {"Name": "proxy"})).status == 409


@pytest.mark.parametrize(("version", "mode"), [("1.38", "shareable"), ("1.40", "private")])
async def test_old_clients_get_a_shareable_ipc_namespace(api: Any, version: str, mode: str) -> None:
    await ask(api, "POST", f"/v{version}/containers/create", {"Image": "alpine"}, name="web")
    assert (await ask(api, "GET", "/containers/web/json")).json["HostConfig"]["IpcMode"] == mode


async def test_pruning_images_passes_on_the_labels_to_spare(api: Any, host: Any) -> None:
    host.images.Prune = AsyncMock(return_value=node.PruneImagesResponse())
    assert (await ask(api, "POST", "/images/prune", filters='{"label!": ["keep"]}')).status == 200
    assert list(host.images.Prune.call_args.args[0].without_labels) == ["keep"]


async def test_volumes_of_tasks_stay_while_no_manager_says_who_uses_them(api: Any, host: Any) -> None:
    listed = [control.VolumeOnNode(spec=types.VolumeSpec(name=name)) for name in ("data", "junk")]
    host.volumes.List = AsyncMock(return_value=node.ListNodeVolumesResponse(volumes=listed, unconfirmed=["data"]))
    host.volumes.Remove = AsyncMock(return_value=node.RemoveNodeVolumeResponse())
    pruned = await ask(api, "POST", "/volumes/prune", filters='{"all": ["true"]}')
    assert pruned.json["VolumesDeleted"] == ["junk"]
    assert not host.volumes.List.call_args.args[0].sizes, "only the removed volumes are measured"
    refused = await ask(api, "DELETE", "/volumes/data")
    assert refused.status == 409 and "no manager responds" in refused.json["message"]
    dangling = await ask(api, "GET", "/volumes", filters='{"dangling": ["true"]}')
    assert [each["Name"] for each in dangling.json["Volumes"]] == ["junk"]


@pytest.mark.parametrize("query", ["since=nan", "until=soon", "tail=few"])
async def test_bad_times_and_line_counts_of_logs_are_refused(api: Any, query: str) -> None:
    await created(api)
    status, refusal = await ask(api, "GET", f"/containers/web/logs?stdout=1&{query}")
    assert status == 400 and refusal["message"].startswith(query.partition("=")[0])


async def test_a_recovery_changes_the_settings_although_the_new_leader_writes_meanwhile(host: Any) -> None:
    host.membership = AsyncMock()
    host.membership.GetState.return_value = node.LocalState(state="active")
    host.membership.Recover.return_value = node.RecoverResponse(node_id="m1")
    managers = AsyncMock()
    managers.control.GetCluster.side_effect = [
        SimpleNamespace(cluster=types.Cluster(meta=types.Meta(version=version))) for version in (25, 42)
    ]
    managers.control.UpdateCluster.side_effect = [Conflict("changed in the meantime"), None]
    body = {"ForceNewCluster": True, "Spec": {"Orchestration": {"TaskHistoryRetentionLimit": 7}}}
    assert await ask(api_of_node(managers, host), "POST", "/swarm/init", body) == (200, "m1")
    assert managers.control.UpdateCluster.call_args.args[0].version == 42
