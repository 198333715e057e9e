"""`--ip-range` and `--aux-address` of overlay networks."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import Network, NetworkSpec

from orchestrator.core.store import Create
from orchestrator.validation.networks import check_network_spec
from tests.support.snapshots.allocation import allocate, answers, ask, cluster, request, service, task


def spec(**changes: Any) -> NetworkSpec:
    fields = {"subnet": "10.8.0.0/24", "ip_range": "10.8.0.252/30", "aux_addresses": {"printer": "10.8.0.253"}}
    return NetworkSpec(name="part", attachable=True, **(fields | changes))


def test_addresses_come_from_the_range_and_are_not_auxiliary() -> None:
    check_network_spec(spec())
    made = Network(id="part", spec=spec()), *service("web", networks=("part",)), task(1)
    snap, _ = allocate(cluster().with_changes([Create(each) for each in made]))
    assert snap.services["web"].virtual_ips[0].address == "10.8.0.252"
    assert snap.tasks["web-t1"].attachments[0].address == "10.8.0.254/24"
    wanted = request("a", "part"), request("b", "part", "10.8.0.253"), request("c", "part", "10.8.0.9")
    assert answers(ask(snap, *wanted)) == [
        'network "part" has no free address',
        "Address already in use, or not in network part: 10.8.0.253",
        "10.8.0.9/24",
    ]


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({"subnet": ""}, "give a subnet too"),
        ({"ip_range": "fd00::/64"}, "is not an IPv4 network"),
        ({"ip_range": "10.8.0.0/16"}, "is not in the subnet"),
        ({"ip_range": "10.8.0.0/31"}, "has no free address"),
        ({"aux_addresses": {"a": "x"}}, "is not an IPv4 address"),
        ({"aux_addresses": {"a": "10.9.0.2"}}, "is not a host address"),
        ({"aux_addresses": {"a": "10.8.0.1"}}, "is the network's gateway"),
    ],
)
def test_bad_ranges_are_refused(changes: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        check_network_spec(spec(**changes))
