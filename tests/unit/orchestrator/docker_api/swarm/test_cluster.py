"""Docker's API for the swarm: specs go both ways unchanged, and requests get the responses that clients expect."""

import base64
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qsl, urlencode

import pytest
from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import overview_pb2 as overview
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.docker.loose import parse
from orchestrator.docker.parts import WITHOUT_EFFECT
from orchestrator.docker.service_spec import read_spec, shown_spec
from orchestrator.docker_api.router import DockerApi
from orchestrator.docker_api.swarm import changes, events, networks
from tests.support.docker_api.calls import SwarmClient, document
from tests.support.managers.api import ServedApi

# Docker has no words for these. An update through its API keeps them (see the test below).
OURS = (
    "schedule",
    "job_timeout",
    "no_route_check",
    "retries_steps",
    "ordered",
    "autoscale",
    "alerts",
    "clone",
    "maintenance",
    "shares_task_id",
    "task.one_off",
    "task.pre_start",
    "task.container.templated_command",
    "task.container.secret_variables",  # written in Env
    "depends_on",
    "rebalance",
    "task.container.devices",
    "task.container.privileged",
    "task.container.host_pid",
    "task.container.host_ipc",
    "task.placement.avoid",
    "task.reservations.shared",
    "task.container.image_in_swarm",
    "hides_platforms",
    "docker_defaults",
    "task.container.health.url",
    "task.container.health.delay",
    "task.container.non_root",
    "task.container.pre_stop",
    "task.container.service_variables",
    "task.container.readiness",
    "task.container.start_timeout",
    "image_ports",
    "image_database_port",
    "routes",  # written as labels: tests/unit/orchestrator/api/services/test_routes.py
)


def fill(message: Message) -> None:
    """Gives every field a value."""
    for field in message.DESCRIPTOR.fields:
        if field.containing_oneof is not None and message.WhichOneof(field.containing_oneof.name):
            continue
        owner: Any = message
        entry = field.message_type
        if entry is not None and entry.GetOptions().map_entry:
            getattr(owner, field.name)["key"] = "value"
        elif entry is not None:
            part = getattr(owner, field.name)
            fill(part.add() if field.is_repeated else part)
        else:
            kinds = {field.CPPTYPE_STRING: "words", field.CPPTYPE_BOOL: True, field.CPPTYPE_FLOAT: 0.5}
            value: Any = kinds.get(field.cpp_type, 1)
            if field.is_repeated:
                getattr(owner, field.name).append(value)
            else:
                setattr(owner, field.name, value)


def translated(spec: types.ServiceSpec) -> types.ServiceSpec:
    """There and back, as a client that changes nothing."""
    return read_spec(parse(json.dumps(shown_spec(spec)).encode()))


def test_every_setting_survives_the_way_to_a_client_and_back() -> None:
    spec = types.ServiceSpec()
    fill(spec)
    container = spec.task.container
    for path in OURS:
        *parents, name = path.split(".")
        owner: Any = spec
        for parent in parents:
            owner = getattr(owner, parent)
        owner.ClearField(name)
    spec.without_effect[:] = WITHOUT_EFFECT
    spec.ports[0].ClearField("host_ip")
    spec.ports[0].ClearField("further_ports")  # a short range comes back as single ports
    for name in ("virtual_ip", "port_mappings", "task_aliases", "host_aliases"):
        spec.task.networks[0].ClearField(name)
    container.secrets[0].gzip = container.configs[0].gzip = False
    container.mounts[0].propagation = "rslave"
    spec.task.networks[0].network = "none"  # as always with `container`
    spec.task.networks.add(network="front")
    container.image, container.image_digest = "registry:5000/web:1", f"sha256:{'a' * 64}"
    spec.update.all_at_once = spec.rollback.all_at_once = False
    spec.task.limits.ClearField("generic")  # reservations only
    spec.task.limits.ClearField("shared")
    spec.task.reservations.ClearField("pids")  # limits only
    for resources in (spec.task.limits, spec.task.reservations):  # newer than this version of the API, as the next
        resources.ClearField("swap_bytes")
        resources.ClearField("memory_swappiness")
    container.ClearField("oom_score_adj")
    container.secrets[0].mode_is_zero = container.configs[0].mode_is_zero = False
    for resource in spec.task.reservations.generic:
        resource.ClearField("ids")
        resource.ClearField("aliases")
    (mount,) = container.mounts
    mount.type = types.MOUNT_TYPE_VOLUME
    for name in ("size_bytes", "mode", "mode_is_zero", "uid", "gid", "exec", "atime"):
        mount.ClearField(f"tmpfs_{name}")
    for name in ("shared_as", "mode", "create_subpath"):
        mount.volume.ClearField(name)
    mount.ClearField("declared")  # set by the managers
    for name in ("name", "copies", "backups"):  # a declaration has them
        mount.volume.spec.ClearField(name)
    assert translated(spec) == spec


def test_all_at_once_and_single_mounts() -> None:
    spec = types.ServiceSpec(name="web", mode=types.ServiceMode(**{"global": types.GlobalMode()}))
    spec.update.all_at_once, spec.endpoint_mode = True, types.ENDPOINT_MODE_VIP
    spec.task.container.image = "web"
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_TMPFS, target="/t", tmpfs_size_bytes=5, tmpfs_mode=0o700)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_TMPFS, target="/u", tmpfs_uid=3, tmpfs_gid=4, tmpfs_exec=True)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/s", target="/b", read_only=True)
    assert translated(spec) == spec


@pytest.mark.parametrize(
    ("document", "sentence"),
    [
        (
            {"TaskTemplate": {"ContainerSpec": {"CredentialSpec": {"File": "x"}}}},
            "ContainerSpec.CredentialSpec.File; leave",
        ),
        (
            {"TaskTemplate": {"Networks": [{"Target": "n", "DriverOpts": {"com.docker.a": "b"}}]}},
            "DriverOpts.com.docker.a",
        ),
        ({"TaskTemplate": {"ContainerSpec": {"Isolation": "hyperv"}}}, "ContainerSpec.Isolation; leave"),
        ({"Mode": {"Local": {}}}, "Mode: write one of Replicated, Global"),
        ({"TaskTemplate": {"RestartPolicy": {"Condition": "never"}}}, "Condition: .*'never' is not known"),
        ({"EndpointSpec": {"Ports": 80}}, "EndpointSpec.Ports: a value has the wrong type"),
        ({"TaskTemplate": {"ContainerSpec": {"Image": 5}}}, "ContainerSpec.Image: a value has the wrong type"),
        ({"TaskTemplate": {"ContainerSpec": {"Env": "A=1"}}}, "ContainerSpec.Env: a value has the wrong type"),
        ({"TaskTemplate": "x"}, "TaskTemplate.*: a value has the wrong type"),
        ({"Mode": {"Replicated": {"Replica": 3}}}, "Mode: the swarm does not know Replica"),
        ({"Mode": {"Replicated": {}, "Global": {}}}, "Mode: write one of"),
    ],
)
def test_what_the_swarm_cannot_do_is_refused(document: Any, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        read_spec(parse(json.dumps(document).encode()))


# -------------------------------------------------------------------------------------------------------------- requests


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as served:
        yield served


@pytest.fixture
def client(served: ServedApi) -> SwarmClient:
    return SwarmClient(served)


WEB = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}}, "mode": {"replicated": {"Replicas": 2}}}


async def test_a_service_is_created_read_changed_and_removed(client: SwarmClient, served: ServedApi) -> None:
    assert (await client.document("HEAD", "/_ping")).headers["Api-Version"] == "1.45"
    status, made = await client.ask("POST", "/v1.41/services/create", WEB)
    assert status == 201
    _, found = await client.ask("GET", "/services/web", insertDefaults="true")
    assert found["ID"] == made["ID"] and found["Spec"]["UpdateConfig"]["Order"] == "stop-first"
    assert found["Spec"]["Mode"] == {"Replicated": {"Replicas": 2}}

    service = served.api.snapshot.services.get(made["ID"])
    assert service is not None
    spec, version = found["Spec"], str(found["Version"]["Index"])
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = ["A=1"]
    assert (await client.ask("POST", f"/services/{made['ID']}/update", spec, version=version))[0] == 200
    _, changed = await client.ask("GET", "/services/web")
    both = (changed["Spec"], changed["PreviousSpec"])
    assert [each["TaskTemplate"]["ContainerSpec"].get("Env") for each in both] == [["A=1"], None]
    status, refused = await client.ask("POST", f"/services/{made['ID']}/update", spec, version=version)
    assert status == 409 and "update out of sequence" in refused["message"]
    status, listed = await client.ask("GET", "/services", filters='{"name": {"web": true}}', status="1")
    assert [(each["Spec"]["Name"], each["ServiceStatus"]["DesiredTasks"]) for each in listed] == [("web", 2)]
    nameless = {key: value for key, value in WEB.items() if key != "Name"}
    _, second = await client.ask("POST", "/services/create", nameless)
    assert (await client.ask("GET", f"/services/{second['ID']}"))[1]["Spec"]["Name"].startswith("nginx-")
    assert (await client.ask("DELETE", "/services/web"))[0] == 200
    assert (await client.ask("GET", "/services/web"))[0] == 404


def auth_header(**fields: str) -> str:
    return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode().rstrip("=")


@pytest.mark.parametrize(
    ("header", "login"),
    [
        (auth_header(username="u", password="p??>", serveraddress="r.example"), ("r.example", "u", "p??>")),
        (auth_header(username="u", password="p"), ("docker.io", "u", "p")),
        (auth_header(username="u", password="p", serveraddress="https://index.docker.io/v1/"), ("docker.io", "u", "p")),
        (auth_header(identitytoken="t", serveraddress="r.example"), ("r.example", "<token>", "t")),
        (auth_header(), None),
        ("?", None),
        ("", None),
    ],
)
async def test_the_clients_credentials_are_kept_for_their_registry(
    header: str, login: tuple[str, str, str] | None, client: SwarmClient, served: ServedApi
) -> None:
    _, made = await client.ask("POST", "/services/create", WEB, headers={"x-registry-auth": header})
    found = served.api.snapshot.get(kinds.SERVICE_LOGINS, made["ID"])
    logins = [] if found is None else [(one.name, one.username, one.password) for one in found.logins]
    assert logins == ([] if login is None else [login])


async def test_what_only_the_swarm_has_survives_an_update(client: SwarmClient, served: ServedApi) -> None:
    job = {**WEB, "mode": {"ReplicatedJob": {}}}
    _, made = await client.ask("POST", "/services/create", job)
    service = served.api.snapshot.services.get(made["ID"])
    assert service is not None
    changed = types.ServiceSpec()
    changed.CopyFrom(service.spec)
    changed.schedule.cron = "@daily"
    changed.ports.add(target_port=80, published_port=8080, host_ip="127.0.0.1")
    served.call(
        "UpdateService", control.UpdateServiceRequest(reference="web", spec=changed, version=service.meta.version)
    )
    _, found = await client.ask("GET", "/services/web")
    spec = {**found["Spec"], "Labels": {"a": "b"}}
    status, _ = await client.ask("POST", "/services/web/update", spec, version=str(found["Version"]["Index"]))
    after = served.api.snapshot.services.get(made["ID"])
    assert after is not None and status == 200
    assert (after.spec.schedule.cron, dict(after.spec.labels)) == ("@daily", {"a": "b"})
    assert [port.host_ip for port in after.spec.ports] == ["127.0.0.1"]


async def test_an_update_of_a_label_changes_nothing_else(client: SwarmClient, served: ServedApi) -> None:
    """Any difference in the spec of tasks would replace them."""
    made = types.ServiceSpec(name="web")
    made.mode.replicated.replicas = 1
    made.task.container.image = "web"  # Docker writes web:latest
    made.task.limits.memory_bytes, made.task.limits.swap_bytes = 50 << 20, 100 << 20
    made.task.container.mounts.add(type=types.MOUNT_TYPE_TMPFS, target="/scratch")
    made.task.container.mounts.add(type=types.MOUNT_TYPE_TMPFS, target="/other")
    served.call("CreateService", control.CreateServiceRequest(spec=made))
    _, found = await client.ask("GET", "/services/web")
    before = served.api.snapshot.services.get(found["ID"])
    spec = {**found["Spec"], "Labels": {"a": "b"}}
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"].reverse()  # Docker's command line sorts them
    status, _ = await client.ask("POST", "/services/web/update", spec, version=str(found["Version"]["Index"]))
    after = served.api.snapshot.services.get(found["ID"])
    assert status == 200 and after is not None and before is not None
    assert dict(after.spec.labels) == {"a": "b"} and after.spec.task == before.spec.task


async def test_a_client_reads_the_untagged_image_that_it_sent(client: SwarmClient, served: ServedApi) -> None:
    """Ansible compares the two, up to the digest."""
    await client.ask("POST", "/services/create", {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web"}}})
    _, found = await client.ask("GET", "/services/web")
    assert found["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].startswith("web@sha256:")
    before = served.api.snapshot.services[found["ID"]].spec.task
    status, _ = await client.ask("POST", "/services/web/update", found["Spec"], version=str(found["Version"]["Index"]))
    assert status == 200 and served.api.snapshot.services[found["ID"]].spec.task == before

    _, found = await client.ask("GET", "/services/web")
    container = found["Spec"]["TaskTemplate"]["ContainerSpec"]
    container["Image"] = container["Image"].replace("@", ":latest@")  # as `docker service update --image web` does
    status, _ = await client.ask("POST", "/services/web/update", found["Spec"], version=str(found["Version"]["Index"]))
    assert status == 200 and served.api.snapshot.services[found["ID"]].spec.task == before


async def test_platforms_are_found_and_kept_as_dockers_command_line_does_it(
    client: SwarmClient, served: ServedApi
) -> None:
    digests = [f"sha256:{letter * 64}" for letter in "ab"]
    platform = types.Platform(architecture="arm64", os="linux")
    for number, digest in enumerate(digests, 1):
        served.api.images[f"team/web:{number}"] = node.ResolveImageResponse(digest=digest, platforms=[platform])
    _, found = await client.ask("GET", "/distribution/team/web:1/json")
    assert found["Descriptor"]["digest"] == digests[0]
    assert found["Platforms"] == [{"architecture": "arm64", "os": "linux"}]

    placement = {"Platforms": [{"Architecture": "arm64", "OS": "linux"}]}
    pinned = [{"Image": f"team/web:{number}@{digest}"} for number, digest in enumerate(digests, 1)]
    await client.ask(
        "POST",
        "/services/create",
        {"Name": "web", "TaskTemplate": {"ContainerSpec": pinned[0], "Placement": placement}},
    )
    for image in pinned:
        _, read = await client.ask("GET", "/services/web")
        assert read["Spec"]["TaskTemplate"]["Placement"] == placement
        read["Spec"]["TaskTemplate"]["ContainerSpec"] = image
        status, _ = await client.ask(
            "POST", "/services/web/update", read["Spec"], version=str(read["Version"]["Index"])
        )
        assert status == 200
    _, read = await client.ask("GET", "/services/web")
    assert read["Spec"]["TaskTemplate"]["Placement"] == placement

    # A library that asks for nothing by itself
    _, made = await client.ask(
        "POST", "/services/create", {**WEB, "TaskTemplate": {"ContainerSpec": {"Image": "team/web:2"}}, "Name": "other"}
    )
    _, read = await client.ask("GET", f"/services/{made['ID']}")
    assert read["Spec"]["TaskTemplate"]["Placement"] == {}
    before = served.api.snapshot.services[made["ID"]]
    await client.ask("POST", "/services/other/update", read["Spec"], version=str(before.meta.version))
    after = served.api.snapshot.services[made["ID"]]
    assert list(after.spec.task.placement.platforms) == [platform]
    assert after.meta.version > before.meta.version and after.revision_id == before.revision_id


async def test_a_network_keeps_the_option_encrypted(client: SwarmClient) -> None:
    await client.ask("POST", "/networks/create", {"Name": "back", "Driver": "overlay", "Options": {"encrypted": ""}})
    assert (await client.ask("GET", "/networks/back"))[1]["Options"] == {"encrypted": ""}


async def test_a_network_option_without_effect_gets_a_warning(client: SwarmClient) -> None:
    options = {"encrypted": "", "com.docker.network.driver.mtu": "1300", "secure": ""}
    _, made = await client.ask("POST", "/networks/create", {"Name": "back", "Driver": "overlay", "Options": options})
    assert made["Warning"] == "the option 'secure' has no effect; overlay networks have only mtu and encrypted"


async def test_clients_see_the_count_of_autoscaling_and_set_its_minimum(client: SwarmClient, served: ServedApi) -> None:
    await client.ask("POST", "/services/create", WEB)
    (stored,) = served.api.snapshot.services
    scaled = copy_of(stored)
    scaled.spec.autoscale.CopyFrom(types.Autoscale(max_replicas=9, nano_cpus=10**9))
    scaled.spec.mode.replicated.replicas, scaled.scaling.replicas = 2, 6
    served.commit([Update(scaled)])
    for sent, minimum in ((6, 2), (3, 3)):
        _, read = await client.ask("GET", "/services/web")
        assert read["Spec"]["Mode"] == {"Replicated": {"Replicas": 6}}
        spec = {**read["Spec"], "Mode": {"Replicated": {"Replicas": sent}}}
        _, answer = await client.ask("POST", "/services/web/update", spec, version=str(read["Version"]["Index"]))
        (stored,) = served.api.snapshot.services
        assert (stored.spec.mode.replicated.replicas, stored.spec.autoscale.max_replicas) == (minimum, 9)
    assert "3 is its minimum number of replicas; it has 6 now" in answer["Warnings"][0]


async def test_settings_without_effect_come_back(client: SwarmClient) -> None:
    _, network = await client.ask("POST", "/networks/create", {"Name": "front"})
    sent = {
        "Networks": [{"Target": network["Id"], "DriverOpts": {"a": "b"}}],
        "Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "rack"}}]},
    }
    box = {"Image": f"web:1@sha256:{'a' * 64}", "Privileges": {"SELinuxContext": {"Disable": True}}}
    _, made = await client.ask("POST", "/services/create", {**WEB, "TaskTemplate": {**sent, "ContainerSpec": box}})
    assert ["has no effect" in each for each in made["Warnings"]] == [True, True]
    task = (await client.ask("GET", "/services/web"))[1]["Spec"]["TaskTemplate"]
    assert task == {**task, **sent}
    assert task["ContainerSpec"]["Privileges"]["SELinuxContext"] == {"Disable": True}


async def test_one_request_changes_the_swarm_and_rotates(client: SwarmClient) -> None:
    async def update(spec: Any, version: int) -> tuple[int, Any]:
        status, _ = await client.ask("POST", "/swarm/update?rotateWorkerToken=1", spec, version=str(version))
        return status, (await client.ask("GET", "/swarm"))[1]

    _, first = await client.ask("GET", "/swarm")
    spec = {"Raft": {"SnapshotInterval": 5000, "ElectionTick": 10}, "CAConfig": {"ForceRotate": 1}}
    status, second = await update(spec, first["Version"]["Index"])
    assert (status, second["Spec"]["Raft"], second["Spec"]["CAConfig"]["ForceRotate"]) == (200, spec["Raft"], 1)
    assert second["TLSInfo"] != first["TLSInfo"]
    assert await update({"Labels": {"a": "b"}}, first["Version"]["Index"]) == (409, second)
    status, third = await update(second["Spec"], second["Version"]["Index"])
    assert status == 200 and third["TLSInfo"] == second["TLSInfo"] and third["JoinTokens"] != second["JoinTokens"]


async def test_a_network_with_a_container_is_refused_without_a_long_wait(
    client: SwarmClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(networks, "DETACH_TIMEOUT", 0.0)
    monkeypatch.setattr(changes, "asyncio", None)  # so the wait before a retry would fail
    _, made = await client.ask("POST", "/networks/create", {"Name": "back", "Driver": "overlay", "Attachable": True})
    (host,) = map(copy_of, client.served.api.store.snapshot().nodes)
    host.attachments.add(request={"names": ["box"]}, attachment={"network_id": made["Id"]})
    client.served.commit([Update(host)])
    assert 'container "box"' in (await client.ask("DELETE", "/networks/back"))[1]["message"]


async def test_the_ingress_network_is_replaced_while_it_is_unused(client: SwarmClient) -> None:
    assert (await client.ask("DELETE", "/networks/ingress"))[0] == 204
    await client.ask("POST", "/networks/create", {"Name": "door", "Ingress": True})
    assert (await client.ask("GET", "/networks/door"))[1]["Ingress"]
    await client.ask("POST", "/services/create", {**WEB, "EndpointSpec": {"Ports": [{"TargetPort": 80}]}})
    assert 'published ports of service "web"' in (await client.ask("DELETE", "/networks/door"))[1]["message"]


async def test_configs_and_secrets(client: SwarmClient) -> None:
    data = base64.b64encode(b"hello").decode()
    for kind in ("configs", "secrets"):
        status, made = await client.ask("POST", f"/{kind}/create", {"Name": "one", "Data": data})
        assert status == 201
        _, found = await client.ask("GET", f"/{kind}/{made['ID']}")
        assert found["Spec"]["Name"] == "one" and found["Spec"].get("Data") == (data if kind == "configs" else None)
        assert (await client.ask("DELETE", f"/{kind}/one"))[0] == 204


@pytest.mark.parametrize(
    ("method", "path", "status", "sentence"),
    [
        ("GET", "/services/none", 404, 'service "none" was not found'),
        ("GET", "/v1.12/services", 400, "client version 1.12 is too old"),
        ("GET", "/nowhere", 404, "page not found"),
        ("GET", "/images/json", 501, "`swarmctl image` builds"),
        ("POST", "/services/create", 400, "is not an image; write NAME"),
        ("GET", "/services/none/logs", 400, "you must choose at least one stream"),
        ("GET", "/services/none/logs?stdout=1&tail=²", 400, "is not a number of lines"),
        ("GET", "/events?since=nan", 400, "is neither a time nor an age"),
        ("GET", '/services?filters={"name": 5}', 400, "filters: a value has the wrong type"),
        ("POST", "/configs/none/update?version=-1", 400, "?version=N"),
    ],
)
async def test_refusals_are_json_with_a_sentence(
    client: SwarmClient, method: str, path: str, status: int, sentence: str
) -> None:
    path, _, query = path.partition("?")
    found, answer = await client.ask(method, path, **dict(parse_qsl(query)))
    assert found == status and sentence in answer["message"]


@pytest.mark.parametrize(
    ("query", "only_new"),
    [({}, True), ({"since": "5"}, False), ({"until": "9"}, False), ({"since": "5", "until": "9"}, False)],
)
async def test_events_come_until_the_given_time(query: dict[str, str], only_new: bool) -> None:
    class Overview:
        async def ListEvents(self, request: overview.ListEventsRequest) -> AsyncIterator[overview.ListEventsResponse]:
            self.asked = request
            yield overview.ListEventsResponse(events=[types.Event(type="service", action="create", id="s")])

    fake: Any = SimpleNamespace(overview=Overview())
    answer = await document(DockerApi([events.routes], fake), "GET", f"/events?{urlencode(query)}")
    assert not isinstance(answer.body, bytes)
    assert [json.loads(part)["Action"] async for part in answer.body if part] == ["create"]
    assert (fake.overview.asked.follow, fake.overview.asked.only_new) == (True, only_new)
