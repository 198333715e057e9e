"""Overlays that hide a network of a host that came later."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.features.findings.network.subnets import overlapping_subnet_findings
from tests.support.managers.dispatcher_worlds import node, task


@pytest.mark.parametrize(
    ("spec", "route", "is_used", "severities"),
    [
        ({"name": "shop"}, "10.1.0.0/16", False, []),
        ({"name": "shop"}, "10.0.0.0/16", False, ["warning"]),
        ({"name": "shop"}, "10.0.0.0/8", False, ["warning"]),
        ({"name": "shop", "subnet": "10.0.0.0/20"}, "10.0.0.0/8", False, ["note"]),
        ({"name": "shop", "internal": True}, "10.0.0.0/16", True, []),
        ({"name": "ingress", "ingress": True}, "10.0.0.1/32", False, ["warning"]),
        ({"name": "default"}, "10.0.0.0/16", False, ["note"]),
        ({"name": "default"}, "10.0.0.0/16", True, ["warning"]),
    ],
)
def test_an_overlap_names_both_subnets_and_the_node(
    spec: dict, route: str, is_used: bool, severities: list[str]
) -> None:
    host = node(1)
    host.description.host_networks.append(route)
    objects = [host, types.Network(id="net", spec=spec, subnet="10.0.0.0/20"), *[task("t1", "n1", "net")] * is_used]
    found = list(overlapping_subnet_findings(Snapshot().with_changes(list(map(Create, objects)))))
    assert [one.severity for one in found] == severities
    assert all(f"10.0.0.0/20, which overlaps the host network {route} on host1" in one.problem for one in found)
