"""An upgrade restores what it changed in the swarm's spec."""

import pytest
from google.protobuf.duration_pb2 import Duration
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.servers.upgrade import settings


@pytest.mark.parametrize(
    "period", [None, Duration(seconds=2, nanos=500_000_000), Duration(seconds=30), Duration(seconds=45)]
)
def test_the_spec_is_restored_also_after_a_killed_and_a_repeated_command(period: Duration | None) -> None:
    spec, before = (ClusterSpec(labels={"a": "b"}, heartbeat_period=period) for _ in range(2))
    for _ in range(2):
        settings.begin(spec, "2.0")
        assert spec.heartbeat_period.seconds >= max(settings.HEARTBEAT, before.heartbeat_period.seconds)
    settings.end(spec)
    assert spec == before


def test_a_period_that_the_operator_has_set_meanwhile_stays() -> None:
    spec = ClusterSpec()
    settings.begin(spec, "2.0")
    spec.heartbeat_period.FromSeconds(5)
    settings.restore_heartbeat(spec)
    assert spec == ClusterSpec(labels={"swarm.upgrade": "2.0"}, heartbeat_period=Duration(seconds=5))
