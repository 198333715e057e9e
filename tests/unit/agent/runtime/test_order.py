"""Who loses on a full host, and how the OCI specification tells the kernel."""

from dataclasses import replace

import pytest
from swarm.host import oom
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime.order import Rank, share_of
from agent.runtime.spec.access import with_access
from agent.runtime.spec.document import specification
from tests.support.agents.runtime_specs import HOST, ROOT, SETTINGS, document

MIB = 1 << 20
MEMORY = 2000 * MIB
ORDERED = replace(HOST, keeps_order=True, memory_bytes=MEMORY, oom_score=oom.DAEMON)


def badness(rank: Rank, used: int, reserved: int = 0, daemon_score: int = oom.DAEMON) -> float:
    """The kernel kills the process for which this is highest. The sizes are in MiB."""
    share = share_of(rank, reserved * MIB, 0, host_bytes=MEMORY, daemon_score=daemon_score)
    return share.oom_score + 1000 * used * MIB / MEMORY


def test_a_small_process_is_killed_before_a_large_one_of_a_later_rank() -> None:
    assert min(badness(Rank.BUILD, 1), badness(Rank.CLONE, 1, reserved=500)) > badness(Rank.TASK, 1900)
    assert badness(Rank.TASK, 1) > badness(Rank.DATABASE, 1700)
    assert badness(Rank.DATABASE, 1) > oom.DAEMON + 1000 * 150 * MIB / MEMORY


def test_tasks_lose_by_what_they_use_beyond_their_reservations() -> None:
    assert badness(Rank.TASK, 300, reserved=200) > badness(Rank.TASK, 50) > badness(Rank.TASK, 900, reserved=1000)
    assert badness(Rank.TASK, 0, reserved=9000) > badness(Rank.DATABASE, 0)


@pytest.mark.parametrize("own", [-1000, -500, 0, 300])
def test_a_daemon_that_cannot_lower_its_score_raises_the_others(own: int) -> None:
    ranks = (Rank.BUILD, 0), (Rank.TASK, 0), (Rank.TASK, 500), (Rank.DATABASE, 0)
    scores = [*(badness(rank, 0, reserved, own) for rank, reserved in ranks), own]
    assert scores == sorted(set(scores), reverse=True) and scores[0] == 1000


def test_without_the_switch_only_clones_have_a_place() -> None:
    for rank in (Rank.BUILD, Rank.DATABASE):
        found = document(rank=rank, reserved_bytes=64 * MIB, cpu_shares_nano=250_000_000)
        resources = found["linux"]["resources"]
        assert (found["process"]["oomScoreAdj"], resources["cpu"], "memory" in resources) == (0, {"shares": 256}, False)
    assert document(rank=Rank.CLONE)["process"]["oomScoreAdj"] == 1000


def test_a_reservation_reaches_the_kernel_and_never_lowers_the_weight() -> None:
    found = document(ORDERED, reserved_bytes=200 * MIB, cpu_shares_nano=250_000_000)
    resources = found["linux"]["resources"]
    assert found["process"]["oomScoreAdj"] == -100
    assert (resources["cpu"], resources["memory"]) == ({"shares": 1280}, {"reservation": 200 * MIB})
    resources = document(replace(ORDERED, cgroup_version_2=True), rank=Rank.DATABASE)["linux"]["resources"]
    assert resources["unified"] == {"cpu.weight": "400"} and "cpu" not in resources


def test_what_the_user_sets_wins() -> None:
    assert document(ORDERED, rank=Rank.DATABASE, oom_score_adj=7)["process"]["oomScoreAdj"] == 7
    host = replace(ORDERED, cgroup_version_2=True)
    build = specification(replace(SETTINGS, rank=Rank.BUILD), ROOT, host, "/")
    resources = with_access(build, HostAccess(cpu_shares=512), host, peers={}).document["linux"]["resources"]
    assert resources["cpu"] == {"shares": 512} and "unified" not in resources


def test_a_host_without_controllers_warns_and_keeps_the_scores() -> None:
    host = replace(ORDERED, missing_controllers=("cpu", "memory"))
    spec = specification(replace(SETTINGS, rank=Rank.DATABASE, reserved_bytes=64 * MIB), ROOT, host, "/")
    assert spec.document["process"]["oomScoreAdj"] == -900 and spec.document["linux"]["resources"].keys() == {"devices"}
    assert len(spec.warnings) == 1 and "controller memory is off" in spec.warnings[0]
