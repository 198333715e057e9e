"""The CPUs and memory nodes that a container may ask for."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime.spec.cpus import check_cpus


def test_a_container_gets_only_what_the_host_has(tmp_path: Path) -> None:
    (tmp_path / "cpu").mkdir()
    (tmp_path / "cpu/online").write_text("0-3,6\n")
    check_cpus(HostAccess(cpus="0,2-3,6", memory_nodes="0"), tmp_path)
    with pytest.raises(InvalidArgument, match="CPUs are not available - requested 3-6, available: 0-3,6"):
        check_cpus(HostAccess(cpus="3-6"), tmp_path)
    with pytest.raises(InvalidArgument, match="memory nodes are not available"):
        check_cpus(HostAccess(memory_nodes="1"), tmp_path)


@pytest.mark.parametrize("text", ["all", "1-0", "0,", "-1", "0-99999999999"])
def test_a_malformed_list_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="Invalid value"):
        check_cpus(HostAccess(cpus=text))


def test_periods_and_quotas_stay_within_the_bounds_of_the_kernel() -> None:
    check_cpus(HostAccess(cpu_period=1000, cpu_quota=-1))
    for access in (HostAccess(cpu_period=999), HostAccess(cpu_period=1_000_001), HostAccess(cpu_quota=999)):
        with pytest.raises(InvalidArgument, match="microseconds"):
            check_cpus(access)
