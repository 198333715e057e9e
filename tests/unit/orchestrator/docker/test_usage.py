"""`docker stats` and `docker top`."""

import pytest
from swarm.v1 import inside_pb2 as inside
from swarm.v1.containers_pb2 import LocalContainer

from orchestrator.docker.usage import processes_in_ps, stats


@pytest.mark.parametrize("cpus", [None, 4])
def test_clients_calculate_the_same_cpu_share_with_and_without_the_host(cpus: int | None) -> None:
    """As Docker's CLI does it, from two samples."""
    previous, sample = (
        inside.LookResponse(
            tasks=[inside.TaskUsage(at=at, cpu_seconds=used)],
            hosts=[inside.HostUsage(at=at, cpus=cpus)] if cpus else [],
        )
        for at, used in ((10, 1), (12, 2))
    )
    shown = stats(LocalContainer(), sample, previous, 0)
    used, earlier = shown["cpu_stats"], shown["precpu_stats"]
    share = (used["cpu_usage"]["total_usage"] - earlier["cpu_usage"]["total_usage"]) / (
        used["system_cpu_usage"] - earlier["system_cpu_usage"]
    )
    assert share * used["online_cpus"] == 0.5


def test_top_shows_only_the_processes_of_the_container() -> None:
    sample = inside.LookResponse(tasks=[inside.TaskUsage(processes=[inside.TaskProcess(pid=7)])])
    shown = processes_in_ps("UID PID CMD\nroot 1 init\nroot 7 sleep 9\n", sample)
    assert shown == {"Titles": ["UID", "PID", "CMD"], "Processes": [["root", "7", "sleep 9"]]}
