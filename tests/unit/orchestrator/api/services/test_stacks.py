"""Whether a stack can be deployed, before anything of it is made."""

import pytest
import pytest_asyncio
from swarm.basics.names import STACK_LABEL
from swarm.identity.peers import LOCAL_PEER
from swarm.specs.containers.files import keyed_digest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from tests.support.managers.api import CONTEXT, Api, web

KEY = b"key"


@pytest_asyncio.fixture
async def api(monkeypatch: pytest.MonkeyPatch) -> Api:
    monkeypatch.setattr("orchestrator.api.generic.current_peer", lambda: LOCAL_PEER)
    return await Api().start()


def spec(name: str, port: int = 0, **container: object) -> types.ServiceSpec:
    made = web(name)
    del made.ports[:]
    if port:
        made.ports.add(target_port=80, published_port=port, protocol=types.PORT_PROTOCOL_TCP)
    made.task.container.MergeFrom(types.ContainerSpec(**container))  # type: ignore[arg-type]
    return made


def file(name: str, data: bytes) -> control.CheckStackRequest.File:
    return control.CheckStackRequest.File(
        kind="secret", spec=types.FileSpec(name=name), size=len(data), digest=keyed_digest(KEY, data)
    )


async def check(api: Api, **parts: object) -> control.CheckStackResponse:
    before = api.snapshot
    answer = await api.service.CheckStack(control.CheckStackRequest(key=KEY, **parts), CONTEXT)  # type: ignore[arg-type]
    assert api.snapshot is before, "something was written"
    return answer


async def test_parts_may_need_each_other(api: Api) -> None:
    service = spec("s_web", 80, secrets=[types.FileReference(name="s_key", target="key")])
    service.task.networks.add(network="s_net")
    network = types.NetworkSpec(name="s_net", driver="overlay")
    assert not (await check(api, services=[service], networks=[network], files=[file("s_key", b"x")])).problems
    missing = (await check(api, services=[service], files=[file("s_key", b"x")])).problems
    assert len(missing) == 1 and "s_net" in missing[0]


@pytest.mark.parametrize(("owner", "count"), [("s", 0), ("other", 1)])
async def test_another_deployment_may_have_created_the_network_meanwhile(api: Api, owner: str, count: int) -> None:
    stored, planned = (types.NetworkSpec(name="s_net", labels={STACK_LABEL: each}) for each in (owner, "s"))
    await api.transactions.commit([Create(types.Network(id="net", spec=stored))])
    assert len((await check(api, networks=[planned])).problems) == count


async def test_all_reasons_are_reported_at_once(api: Api) -> None:
    await api.transactions.commit([Create(types.Service(id="old", spec=spec("old", 80)))])
    wanted = [spec("a", 80), spec("b", 81), spec("c", 81)]
    problems = (await check(api, services=wanted, files=[file("k", bytes(501 << 10))])).problems
    assert len(problems) == 3 and all(port in text for port, text in zip(("80", "81"), problems[1:], strict=True))
    assert len((await check(api, services=wanted, removed=["old"])).problems) == 1


@pytest.mark.parametrize("mode", [types.PUBLISH_MODE_INGRESS, types.PUBLISH_MODE_HOST])
async def test_a_port_that_a_service_gives_up_is_free_for_the_next(api: Api, mode: types.PublishMode.ValueType) -> None:
    old = spec("a", 80)
    old.ports[0].mode = mode
    await api.transactions.commit([Create(types.Service(id="a", spec=old, published_ports=old.ports))])
    assert not (await check(api, services=[spec("a"), spec("b", 80), spec("a", 81)])).problems
    assert (await check(api, services=[old, spec("b", 80)])).problems


async def test_a_network_may_go_first_if_only_the_stack_uses_it(api: Api) -> None:
    old = types.Network(id="n", subnet="10.9.0.0/24", spec=types.NetworkSpec(name="s_old"))
    before, after = spec("s_web"), spec("s_web")
    before.task.networks.add(network="n")
    after.task.networks.add(network="s_new")
    await api.transactions.commit([Create(old), Create(types.Service(id="web", spec=before))])
    parts = {"services": [after], "networks": [types.NetworkSpec(name="s_new", driver="overlay", subnet=old.subnet)]}
    (problem,) = (await check(api, **parts)).problems
    assert "overlaps" in problem
    assert not (await check(api, removed=["n"], **parts)).problems
    before.name = "stranger"
    await api.transactions.commit([Create(types.Service(id="other", spec=before))])
    (problem,) = (await check(api, removed=["n"], **parts)).problems
    assert 'is used by service "stranger"' in problem


async def test_secrets_with_new_content_are_named(api: Api) -> None:
    await api.transactions.commit(
        [Create(types.Secret(id="k", number=1, spec=types.FileSpec(name="key", data=b"old")))]
    )
    assert not (await check(api, files=[file("key", b"old")])).changed
    assert list((await check(api, files=[file("key", b"new")])).changed) == ["secret key"]
