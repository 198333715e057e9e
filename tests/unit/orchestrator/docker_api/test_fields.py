"""Each field of Docker's API is applied, gets a warning that `docker` prints, or is refused.

A field counts as applied if it changes what the daemons are asked to do. Parts that they only store do not count, and the
options of a container's host must also change its OCI specification.
"""

import inspect
from copy import deepcopy
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from google.protobuf.message_factory import GetMessageClass
from swarm.basics.errors import NotFound
from swarm.basics.packing import packed
from swarm.host.summary import NodeSummary
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from agent.runtime.device_requests import choose
from agent.runtime.spec.access import with_access
from agent.runtime.spec.document import specification
from orchestrator.docker.containers import CONFIG, CONFIG_IF_SET, HOST_CONFIG, HOST_CONFIG_IF_SET
from orchestrator.docker.table import FIELDS
from orchestrator.docker_api.apis import api_of_node
from tests.support.agents.runtime_specs import HOST, ROOT, SETTINGS
from tests.support.docker_api.calls import ask
from tests.support.docker_api.fields import (
    BODIES,
    CONTAINER,
    SERVICE,
    SIZE,
    Fields,
    Needless,
    Refused,
    Warned,
)

FACTS = replace(HOST, cgroup_version_2=False)


class Stub:
    """Passes the calls of one gRPC service to `Daemons`, each with an empty response."""

    def __init__(self, daemons: Daemons, module: Any, service: str) -> None:
        for method in module.DESCRIPTOR.services_by_name[service].methods:
            setattr(self, method.name, partial(daemons.call, GetMessageClass(method.output_type)))


class Daemons:
    """A node and its managers. They note what they are asked to do, and store networks and the swarm's settings."""

    hostname = "m1"

    def __init__(self) -> None:
        self.containers, self.images = Stub(self, containers, "NodeContainers"), Stub(self, node, "Images")
        self.control, self.lock = Stub(self, control, "Control"), Stub(self, control, "ManagerLock")
        self.membership = Stub(self, node, "LocalNode")
        self.api = api_of_node(self, self)  # type: ignore[arg-type]
        self.effects: list[Any] = []
        self._specs: dict[type, Any] = {}

    async def summary(self) -> NodeSummary:
        return NodeSummary("inactive", "", "/control.sock", "")

    async def call(self, response: Any, request: Any, timeout: float = 0) -> Any:
        request, fields = deepcopy(request), self._fields(response, request)
        if spec := getattr(request, "spec", None):
            self._specs[type(spec)] = deepcopy(spec)
            for name in {"document", "without_effect"} & set(spec.DESCRIPTOR.fields_by_name):
                spec.ClearField(name)
        if isinstance(spec, containers.LocalContainerSpec):
            built = with_access(specification(SETTINGS, ROOT, FACTS, "/"), spec.host, FACTS, {})
            fields["warnings"] = built.warnings
            self.effects += [
                built.document,
                choose(spec.host.device_requests, (), Path("/hook")),
                list(spec.host.volumes_from),
            ]
            spec.ClearField("host")
        self.effects.append(request)
        return response(**fields)

    def _fields(self, response: Any, request: Any) -> dict[str, Any]:
        if isinstance(request, containers.LocalNetworkRequest) and containers.LocalNetworkSpec not in self._specs:
            raise NotFound("no such network")
        task = {"container": {"image": "web"}, "limits": {"memory_bytes": SIZE // 2}}
        known: dict[Any, dict[str, Any]] = {
            containers.LocalContainer: {"spec": {"task": task}, "state": containers.LOCAL_CONTAINER_STATE_RUNNING},
            containers.LocalNetwork: {"spec": self._specs.get(containers.LocalNetworkSpec)},
            control.GetNetworkResponse: {"network": {"spec": self._specs.get(types.NetworkSpec)}},
            control.GetClusterResponse: {"cluster": {"spec": self._specs.get(types.ClusterSpec)}},
            control.GetServiceResponse: {"summary": {"service": {"spec": {"mode": {"replicated": {}}}}}},
            node.LocalState: {"state": "inactive", "control_socket": "/control.sock"},
        }
        if isinstance(request, control.CreateObjectRequest):
            return {"object": packed(types.Secret())}
        return known.get(response, {})


def body_of(*parts: Fields) -> Any:
    body: dict[str, Any] = {}
    for path, value in (item for part in parts for item in part.items()):
        *parents, last = path.split(".")
        place: Any = body
        for key in parents:
            place = place[int(key)] if key.isdigit() else place.setdefault(key, {})
        place[last] = deepcopy(value)
    return body


async def outcome(path: str, body: Any) -> tuple[str, list[str], list[Any]]:
    """The error, the warnings that a user of `docker` sees, and the effects."""
    daemons = Daemons()
    with patch(
        "orchestrator.docker_api.exec.ExecInstance", return_value=AsyncMock()
    ) as command:  # kept until it starts
        status, answer = await ask(daemons.api, "POST", path.format(name="x"), body, version="1")
    assert status < 500, (body, answer)
    if status >= 400:
        return answer["message"], [], []
    effects = [*daemons.effects, command.call_args and command.call_args.args[1:]]  # without its random id
    if path == "/networks/create":
        member = {"Image": "web", "HostConfig": {"NetworkMode": "net"}}
        _, answer = await ask(daemons.api, "POST", "/containers/create", member)
    elif path.startswith("/swarm/"):
        _, answer = await ask(daemons.api, "GET", "/info")
    return "", (answer or {}).get("Warnings") or [], effects


@pytest.mark.parametrize("name", BODIES)
async def test_each_field_is_applied_or_reported(name: str) -> None:
    path, base, fields = BODIES[name]
    error, warnings, usual = await outcome(path, body_of(base))
    assert not error and not warnings
    wrong = []
    for field, given in fields.items():
        expected = {Warned: "warned", Refused: "refused", Needless: "ignored"}.get(type(given), "applied")
        error, warnings, effects = await outcome(path, body_of(base, {field: getattr(given, "value", given)}))
        found = "refused" if error else "warned" if warnings else "ignored" if effects == usual else "applied"
        if found != expected:
            wrong.append(f"{field} is {found}, not {expected} {error}")
    assert not wrong, "\n".join(wrong)


def test_no_request_and_no_known_field_is_left_out() -> None:
    with_json = {route.path for route in Daemons().api.routes if "call.json()" in inspect.getsource(route.handler)}
    assert with_json - {body.path for body in BODIES.values()} == {"/exec/{name}/start"}  # it only chooses the streams
    inspected = [*CONFIG, *CONFIG_IF_SET, *(f"HostConfig.{key}" for key in (*HOST_CONFIG, *HOST_CONFIG_IF_SET))]
    for known, walked in ((inspected, CONTAINER), ([field.json for field in FIELDS], SERVICE)):
        assert [path for path in known if not any(f"{one}.".startswith(f"{path}.") for one in walked)] == []
