"""The requests that turn encryption on or off, and those that it rules out."""

from typing import Any

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.identity.peers import LOCAL_PEER
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Create, Remove, kinds
from orchestrator.validation.clusters import check_cluster_spec
from tests.support.managers.api import CONTEXT, Api, web


@pytest.fixture(autouse=True)
def _administrator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.api.cluster_calls.current_peer", lambda: LOCAL_PEER)


async def update(api: Api, **encryption: Any) -> types.EncryptionSpec:
    """Without settings, the request has no `encryption` at all."""
    spec = types.ClusterSpec(name="default", encryption=encryption or None)
    request = control.UpdateClusterRequest(spec=spec, version=require_cluster(api.snapshot).meta.version)
    return (await api.service.UpdateCluster(request, CONTEXT)).cluster.spec.encryption


async def create_network(api: Api, name: str, value: str = "") -> types.Network:
    spec = types.NetworkSpec(name=name, options={"encrypted": value})
    return (await api.service.CreateNetwork(control.CreateNetworkRequest(spec=spec), CONTEXT)).network


async def publish(
    api: Api, name: str, port: int, protocol: types.PortProtocol.ValueType = types.PORT_PROTOCOL_UDP
) -> None:
    spec = web(name)
    spec.ports.add(target_port=53, published_port=port, protocol=protocol)
    await api.service.CreateService(control.CreateServiceRequest(spec=spec), CONTEXT)


async def test_nodes_behind_nat_keep_encryption_on() -> None:
    api = await Api().start()
    home = types.Node(id="h", behind_nat=True, description={"hostname": "home", "os": "linux", "mesh": {}})
    await api.transactions.commit([Create(home)])
    assert (await update(api, enabled=True)).enabled

    with pytest.raises(FailedPrecondition, match=r"nodes behind NAT need it \(home\)"):
        await update(api, enabled=False)
    await api.transactions.commit([Remove(kinds.NODE, home.id)])
    assert not (await update(api, enabled=False)).enabled


async def test_nodes_with_ipv6_addresses_keep_encryption_on() -> None:
    api = await Api().start()
    await update(api, enabled=True)
    nodes = [types.Node(id=name, description={"hostname": name, "address": "2001:db8::1", "mesh": {}}) for name in "ab"]
    await api.transactions.commit([Create(node) for node in nodes])
    with pytest.raises(FailedPrecondition, match=r"IPv6 addresses \(a, b\)"):
        await update(api, enabled=False)


@pytest.mark.parametrize("option", ["encrypt", "encrytped", "Encrypted", "encryption"])
async def test_a_misspelt_option_creates_no_plain_network(option: str) -> None:
    api = await Api().start()
    spec = types.NetworkSpec(name="closed", options={option: ""})
    with pytest.raises(InvalidArgument, match="did you mean encrypted"):
        await api.service.CreateNetwork(control.CreateNetworkRequest(spec=spec), CONTEXT)


async def test_a_client_that_does_not_know_encryption_leaves_it_as_it_is() -> None:
    api = await Api().start()
    await update(api, enabled=True, path_mtu=1400)
    assert await update(api) == types.EncryptionSpec(enabled=True, path_mtu=1400)


async def test_a_network_is_encrypted_from_its_creation() -> None:
    api = await Api().start()
    for number, (value, expected) in enumerate([("", True), ("True", True), ("1", True), ("false", False)]):
        assert (await create_network(api, f"net{number}", value)).encrypted is expected
    with pytest.raises(InvalidArgument, match="'no' is not valid; give true, false or no value"):
        await create_network(api, "unclear", "no")
    await update(api, enabled=True)
    assert (await create_network(api, "overruled", "false")).encrypted


async def test_the_ports_of_the_mesh_belong_to_whichever_used_them_first() -> None:
    plain = await Api().start()
    await publish(plain, "game", 7947)
    for begin in (update(plain, enabled=True), create_network(plain, "safe")):
        with pytest.raises(FailedPrecondition, match='needs port 7947/udp, which service "game" publishes'):
            await begin

    encrypted = await Api().start()
    await create_network(encrypted, "safe")
    await publish(encrypted, "web", 7948, types.PORT_PROTOCOL_TCP)
    with pytest.raises(FailedPrecondition, match="7948/udp is the swarm's own port"):
        await publish(encrypted, "game", 7948)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"encryption": {"path_mtu": 1279}}, "from 1280 to 65535"),
        ({"encryption": {"path_mtu": 65536}}, "from 1280 to 65535"),
        ({"encryption": {"key_rotation": duration(59)}}, "too short"),
        ({"encryption": {"enabled": True}, "data_path_port": 7947}, "encryption needs 7947/udp"),
        ({"address_pools": ["240.0.0.0/8"]}, "reserved"),
    ],
)
def test_invalid_settings_are_refused(spec: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        check_cluster_spec(types.ClusterSpec(**spec))
