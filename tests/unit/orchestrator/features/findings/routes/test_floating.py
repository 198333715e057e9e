"""Who takes part in the election of the floating addresses, and what `status` says about their holders."""

import random

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.specs.https.proxies import check_proxy_spec, parse_floating_address
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import ProxySpec

from orchestrator.core.queries.floating import floating_address_election_settings
from orchestrator.core.store import Create, Snapshot
from orchestrator.features.findings.routes.floating import floating_address_findings

ADDRESSES = ["192.0.2.100", "2001:db8::100"]


def proxy_node(number: int, traits: str = "") -> types.Node:
    node = types.Node(id=f"n{number}", role=types.NODE_ROLE_MANAGER, behind_nat="nat" in traits)
    node.description.hostname, node.description.address = f"m{number}", f"192.0.2.{number}"
    node.description.proxy_addresses.extend(ADDRESSES if "holds" in traits else ())
    node.status.state = types.NODE_STATE_DOWN if "down" in traits else types.NODE_STATE_READY
    return node


def swarm_of(*nodes: str, labels: dict[str, str] | None = None) -> Snapshot:
    spec = types.ClusterSpec(proxy=ProxySpec(addresses=ADDRESSES), console={"domain": "swarm.test"}, labels=labels)
    objects = [types.Cluster(id="c", spec=spec), *(proxy_node(*each) for each in enumerate(nodes, 1))]
    return Snapshot().with_changes(list(map(Create, objects)))


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        (["holds", ""], []),
        (["holds down", "holds"], []),
        (["", ""], [("address-unheld", "critical")]),
        (["holds down", ""], [("address-unheld", "warning")]),
        (["holds", "holds", ""], [("address-doubled", "critical")]),
        (["holds", "nat"], [("address-excluded", "warning")]),
    ],
)
def test_none_or_several_holders_are_one_problem(nodes: list[str], expected: list[tuple[str, str]]) -> None:
    assert [(each.kind, each.severity) for each in floating_address_findings(swarm_of(*nodes))] == expected


def test_an_address_without_a_route_is_no_problem_before_the_first_service() -> None:
    cluster = types.Cluster(id="c", spec=types.ClusterSpec(proxy=ProxySpec(addresses=ADDRESSES)))
    new = Snapshot().with_changes([Create(cluster), Create(proxy_node(1))])
    assert [each.severity for each in floating_address_findings(new)] == ["note"]
    used = new.with_changes([Create(types.Service(id="s", spec=types.ServiceSpec(name="web")))])
    assert [each.severity for each in floating_address_findings(used)] == ["warning"]


def test_a_node_that_is_down_stays_a_candidate() -> None:
    assert floating_address_election_settings(swarm_of("", "down", "nat")).candidates == ["192.0.2.1", "192.0.2.2"]


def test_a_swarm_on_standby_leaves_the_addresses_to_the_original() -> None:
    snapshot = swarm_of("", labels={RESTORED_LABEL: ""})
    assert floating_address_election_settings(snapshot) is None
    assert not list(floating_address_findings(snapshot))


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"addresses": ["192.0.2.1/24"]}, "without a prefix length"),
        ({"addresses": ["2001:db8::1%eth0\n}"]}, "not an IP address"),
        ({"addresses": ["2001:DB8::1"]}, "as '2001:db8::1'"),
        ({"addresses": ["127.0.0.1"]}, "cannot reach"),
        ({"addresses": ["::ffff:c000:201"]}, "cannot reach|write"),
        ({"addresses": ADDRESSES * 2}, "once"),
        ({"address_command": "true"}, "needs a --proxy-address;"),
        ({"addresses": ADDRESSES, "address_secret": "token"}, "needs a --proxy-address-command"),
    ],
)
def test_a_wrong_setting_is_refused(spec: dict, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        check_proxy_spec(ProxySpec(**spec))


@pytest.mark.parametrize("seed", range(2))
def test_an_accepted_address_is_safe_in_scripts(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(2000):
        text = list(rng.choice(ADDRESSES))
        text.insert(rng.randrange(len(text) + 1), rng.choice(["%a;", " ", "\n", "/", "$", "1", ":", "A", "\u0661"]))
        try:
            stored = parse_floating_address("".join(text))
        except InvalidArgument:
            continue
        assert set(stored) <= set("0123456789abcdef.:")
        assert parse_floating_address(stored) == stored
