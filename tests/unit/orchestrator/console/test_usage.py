"""What nodes and tasks use, and how pages get what is slow to read."""

from collections.abc import Callable

from swarm.basics.errors import Unavailable
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types

from orchestrator.console.cache import Aged, BackgroundCache
from orchestrator.console.pages.node import node_page
from orchestrator.console.pages.overview import overview
from orchestrator.console.pages.service import service_page
from orchestrator.console.reading import NodeDetails, ServiceDetails
from orchestrator.console.usage import Usage, between
from tests.support.console.pages import NOW, cluster, summary, task, words_in

GB = 10**9


def look(at: float, busy: float) -> inside.LookResponse:
    """Two tasks and their node, `busy` CPU seconds later."""
    return inside.LookResponse(
        hosts=[
            inside.HostUsage(
                node_id="n1", at=at, cpu_seconds=busy * 3, cpus=4, memory_bytes=6 * GB, memory_limit=8 * GB,
                disk_bytes=93 * GB, disk_limit=100 * GB,
            )
        ],
        tasks=[
            inside.TaskUsage(task_id=f"id-web.{slot}", at=at, cpu_seconds=busy, memory_bytes=slot * GB) for slot in (1, 2)
        ],
    )  # fmt: skip


USAGE = between(look(100, 7), look(110, 12))


def test_nodes_and_services_show_what_they_use() -> None:
    front = overview(cluster(task("web.1"), task("web.2"), services=[summary("web", 2, 2)], usage=USAGE)).regions()
    assert "CPU 40% Memory 75% Disk 95%" in words_in(front["nodes"].children["n-n1"])
    assert 'class="bad"' in front["nodes"].children["n-n1"]  # the disk is nearly full
    assert "CPU" not in words_in(front["nodes"].children["n-n2"])
    assert "1.0 CPUs, 3GB" in words_in(front["services"].children["s-web"])
    node = words_in(node_page(NodeDetails(types.Node(id="n1"), usage=USAGE)).html())
    assert "CPU 38% 1.5 of 4 Memory 75% 6GB of 8GB Disk 93% 93GB of 100GB" in node
    service = service_page(ServiceDetails(NOW, summary("web", 2, 2), [task("web.1"), task("web.2")], usage=USAGE))
    assert "Uses 1.0 CPUs, 3GB of memory" in words_in(service.html())
    assert "0.5 CPUs, 2GB" in words_in(service.regions()["tasks"].children["t-id-web.2"])


def test_what_was_lost_or_has_ended_since_the_measurement_uses_nothing() -> None:
    lost, ended = task("web.1"), task("web.2", types.TASK_STATE_FAILED)
    lost.names.node_problem = "the node is down"
    swarm = cluster(lost, ended, services=[summary("web", 2, 0)], usage=USAGE)
    swarm.nodes[0].status.state = types.NODE_STATE_DOWN
    service = ServiceDetails(NOW, summary("web", 2, 0), [lost, ended], usage=USAGE)
    for page in (overview(swarm), node_page(NodeDetails(swarm.nodes[0], usage=USAGE)), service_page(service)):
        assert "Disk" not in page.html() and "GB" not in page.html()


def test_a_new_task_has_no_usage_yet() -> None:
    assert between(inside.LookResponse(), look(1, 1)) == Usage()


def test_slow_values_are_read_once_for_all_pages_and_not_too_often() -> None:
    now, waiting, answers = [0.0], list[Callable[[], None]](), iter(["first", "second"])

    def read() -> str:
        if now[0] == 40:
            raise Unavailable("no manager is reachable")
        return next(answers)

    value = BackgroundCache(read, waiting.append, 30, lambda: now[0])
    assert (value.latest(), value.latest(), len(waiting)) == (
        None,
        None,
        1,
    )  # no caller waits, and no request is repeated
    waiting.pop()()
    assert (value.latest(), len(waiting)) == ("first", 0)
    for moment, expected in ((40, Aged("first", 40)), (80, Aged("second", 0))):  # a failure keeps the last value
        now[0] = moment
        value.latest()
        waiting.pop()()
        assert value.aged() == expected


def test_a_value_that_takes_long_to_read_is_read_rarely() -> None:
    now, reads = [0.0], []

    def read() -> None:
        reads.append(now[0])
        now[0] += 20

    value = BackgroundCache(read, lambda refresh: refresh(), 30, lambda: now[0])
    while now[0] < 500:
        value.latest()
        now[0] += 1
    assert reads == [0, 220, 440]
