"""A request costs few calls, whose responses do not grow with the rest of the swarm."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api import lists, related
from orchestrator.core.store import Create, copy_of
from orchestrator.docker_api.remote import Service
from tests.support.docker_api.calls import SwarmClient
from tests.support.managers.api import ServedApi, web


def filtered(path: str, **filters: str) -> str:
    return f"{path}?filters={json.dumps({key: [value] for key, value in filters.items()})}"


READS = {
    "/services/shop0": ["GetService"],
    filtered("/services", label=f"{STACK_LABEL}=shop"): ["ListServices"],
    filtered("/services", name="shop0", id="shop0"): ["ListServices", "ListServices"],
    filtered("/tasks", label=f"{STACK_LABEL}=shop"): ["ListTasks"],
    filtered("/tasks", label=f"{STACK_LABEL}=shop", node="m1"): ["ListTasks"],
    filtered("/tasks", label=f"{STACK_LABEL}=shop", service="shop1"): ["ListTasks"],
    filtered("/tasks", service="shop0"): ["ListTasks"],
    filtered("/tasks", service="id-shop0"): ["ListTasks"],
    "/tasks/shop0-old": ["GetTask"],
    "/nodes": ["ListNodes"],
    "/nodes/m1": ["GetNode"],
    "/networks/shop": ["GetNetwork"],
}


def add_stack(served: ServedApi, stack: str, number: int) -> None:
    """Two services on the networks `stack` and `shop`. Each has a task of its previous and of its current revision."""
    network = types.Network(id=f"id-{stack}", spec=types.NetworkSpec(name=stack), subnet=f"10.{number}.0.0/24")
    objects: list[Any] = [network]
    for index in range(2):
        name = f"{stack}{index}"
        spec = web(name)
        spec.labels[STACK_LABEL] = stack
        spec.task.networks.add(network=network.id)
        old = types.ServiceRevision(id=f"{name}-old", service_id=f"id-{name}", spec=spec)
        new = copy_of(old)
        new.id, new.spec.task.container.image = f"{name}-new", "nginx:2"
        service = types.Service(id=old.service_id, spec=new.spec, revision_id=new.id, previous_revision_id=old.id)
        service.virtual_ips.add(network_id=network.id, address=f"10.{number}.0.{2 + index}")
        objects += [service, old, new]
        for slot, revision in enumerate((old, new), 1):
            task = types.Task(id=revision.id, service_id=service.id, service_name=name, slot=slot, node_id="m1")
            task.revision_id, task.desired_state = revision.id, types.TASK_STATE_RUNNING
            task.attachments.add(network_id="id-shop", address=f"10.1.0.{10 * number + 2 * index + slot}/24")
            objects.append(task)
    served.commit(list(map(Create, objects)))


class Counted(SwarmClient):
    """Notes each call with the size of its response."""

    def __init__(self, served: ServedApi, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(served)
        self.calls: list[tuple[str, int]] = []
        call = Service._call

        async def counted(service: Service, name: str, request: Any, **options: Any) -> Any:
            response = await call(service, name, request, **options)
            self.calls.append((name, response.ByteSize()))
            return response

        monkeypatch.setattr(Service, "_call", counted)

    async def cost(self, method: str, path: str, body: Any = None) -> tuple[Any, list[tuple[str, int]]]:
        self.calls = []
        status, found = await self.ask(method, path, body)
        assert status == 200 and found, (path, found)
        return found, self.calls


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Counted]:
    with ServedApi(tmp_path / "control.sock") as served:
        add_stack(served, "shop", 1)
        yield Counted(served, monkeypatch)


async def test_a_read_costs_the_same_beside_another_stack(client: Counted) -> None:
    alone = {path: await client.cost("GET", path) for path in READS}
    add_stack(client.served, "blog", 2)

    assert {path: [name for name, _ in calls] for path, (_, calls) in alone.items()} == READS
    assert {path: await client.cost("GET", path) for path in READS} == alone


async def test_one_call_brings_earlier_specs_and_networks(client: Counted) -> None:
    service, _ = await client.cost("GET", "/services/shop0")
    tasks, _ = await client.cost("GET", filtered("/tasks", service="shop0"))

    assert service["PreviousSpec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:1"
    assert service["Endpoint"]["VirtualIPs"] == [{"NetworkID": "id-shop", "Addr": "10.1.0.2/24"}]
    assert [each["Spec"]["ContainerSpec"]["Image"] for each in tasks] == ["nginx:1", "nginx:2"]
    assert [each["NetworksAttachments"][0]["Network"]["Spec"]["Name"] for each in tasks] == ["shop", "shop"]


@pytest.mark.slow
async def test_the_answers_are_the_same_if_responses_lack_the_related_objects(
    client: Counted, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_stack(client.served, "blog", 2)
    expected = {path: (await client.cost("GET", path))[0] for path in READS}
    monkeypatch.setattr(related, "MAX_BYTES", 0)

    assert {path: (await client.cost("GET", path))[0] for path in READS} == expected
    assert len((await client.cost("GET", "/services/shop0"))[1]) > 1


async def test_an_unchanged_deployment_costs_three_calls_and_asks_the_registry_each_time(client: Counted) -> None:
    spec = {"Name": "api", "TaskTemplate": {"ContainerSpec": {"Image": "r.test/a:1"}, "Networks": [{"Target": "shop"}]}}
    assert (await client.ask("POST", "/services/create", spec)).status == 201
    service, _ = await client.cost("GET", "/services/api")
    pushed = client.served.api.images["r.test/a:1"] = "sha256:" + "b" * 64

    image, look_up = await client.cost("GET", "/distribution/r.test/a:1/json")
    _, update = await client.cost("POST", f"/services/api/update?version={service['Version']['Index']}", spec)

    assert image["Descriptor"]["digest"] == pushed
    assert [name for name, _ in look_up + update] == ["CheckImages", "GetService", "UpdateService"]


def test_the_lists_of_a_stack_look_at_no_other_service(client: Counted, monkeypatch: pytest.MonkeyPatch) -> None:
    add_stack(client.served, "blog", 2)
    snapshot, label = client.served.api.snapshot, f"{STACK_LABEL}=shop"
    monkeypatch.setattr(type(snapshot.services), "__iter__", None, raising=False)

    services = lists.list_services(snapshot, control.ListRequest(filters=[control.Filter(key="label", value=label)]))
    of_stack = control.ListTasksRequest(service_labels=[label])
    of_service = control.ListTasksRequest(filters=[control.Filter(key="service", value="shop1")])

    assert [each.service.spec.name for each in services.services] == ["shop0", "shop1"]
    assert [len(lists.list_tasks(snapshot, request, 0).tasks) for request in (of_stack, of_service)] == [4, 2]
