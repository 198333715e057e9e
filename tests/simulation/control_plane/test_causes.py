"""One cause is one problem: `status` shows its effects below it, and folds nothing else."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from swarm.basics.errors import NotFound
from swarm.basics.names import DISK_FULL, STACK_LABEL
from swarm.specs.scheduling.schedules import show_time
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusResponse
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.api.overview import status_of
from orchestrator.cli.commands.system.status import status_lines
from orchestrator.console.pages.overview import findings_page
from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.findings import Observed
from orchestrator.features.findings.finding import FailingService, RequestCounts
from orchestrator.features.findings.teams import caller_in_team
from orchestrator.wording.findings import group_by_cause
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.world import World, service_spec

LEADING = Observed(ConsensusStatus("leader", 1, "m", 1, 1, ()))


class Shop(CopyingWorld):
    """The stack `shop` has the routed service `web`, which needs the service `db` and so its copied volume."""

    def __init__(self, failover: float | None) -> None:
        super().__init__(1, nodes=3, failover=failover)
        self.rules = self.deliveries = Mock()  # other simulations check each entry
        self.run(70)
        self.primary, self.holder = self.volume.home.node_id, self.volume.copies[0].node_id
        web = on_node(self.holder)
        web.labels[STACK_LABEL] = "shop"
        web.routes.add(domain="shop.test", port=80)
        web.depends_on.add(service="db")
        self.web = self.create_service("web", web)
        set_proxies(self, "node.role==worker")
        self.run(10)

    def needs(self, task: types.Task) -> list[str]:
        return (CopyingWorld if task.service_id == self.db else LeasingWorld).needs(self, task)

    def starts(self, task: types.Task) -> None:
        (CopyingWorld if task.service_id == self.db else LeasingWorld).starts(self, task)

    def users(self) -> list[str]:
        return sorted({task.node_id for task in self.tasks(self.db) if task.id in self.containers()})

    def status(self, *, failing_for: float = 5.0, **options) -> GetStatusResponse:
        """The status while all requests to `web` fail."""
        failing = FailingService(
            self.now - failing_for, self.now, RequestCounts(40, 40, 0, frozenset(), False), is_mostly=True
        )
        return status_of(self.snapshot, replace(LEADING, failing={self.web: failing}), self.now, **options)

    def lose_primary(self) -> Shop:
        self.crash(self.primary)
        self.run(15)
        return self


def on_node(node_id: str) -> types.ServiceSpec:
    spec = service_spec(1)
    spec.task.placement.constraints.append(f"node.hostname=={node_id}")
    return spec


def set_proxies(world: World, constraint: str) -> None:
    cluster = copy_of(world.snapshot.cluster)
    cluster.spec.proxy.constraints[:] = [constraint]
    world.commit("api", [Update(cluster)])


def problems(status: GetStatusResponse) -> dict[str, list[str]]:
    """Each problem and its effects, by their names and kinds."""
    groups = (group for group in group_by_cause(status.findings) if not group.cause.note)
    return {f"{cause.name} {cause.kind}": [f"{each.name} {each.kind}" for each in effects] for cause, effects in groups}


def text_of(status: GetStatusResponse) -> str:
    return "\n".join(status_lines(status, 300))


def test_a_dead_host_is_one_problem_and_its_failover_says_when() -> None:
    shop = Shop(failover=30).lose_primary()
    status = shop.status()
    assert problems(status) == {f"{shop.primary} down": ["data home-lost", "db waits-for-data", "web server-errors"]}
    heading, _, node, advice, volume, db, *_ = text_of(status).splitlines()
    assert heading.startswith("1 problem in the swarm") and node.startswith(f"! node {shop.primary} is down")
    assert advice.startswith("  → wait: the failover of data needs no action. To bring the node back: start swarmd")
    assert "first wait for the failover of data" in advice
    assert volume.startswith(f"  ↳ volume data fails over to {shop.holder} in 1")
    assert db == "  ↳ service db waits for its data (0 of 1 running)"
    assert [each.name for each in status.findings if not each.note] == ["db", "web", shop.primary, "data"], "as in JSON"
    at = show_time(shop.snapshot.nodes[shop.primary].status.since.ToMilliseconds() / 1000 + 30, "", seconds=True)
    assert status.findings[0].advice == f"wait: the copy on {shop.holder} takes over by itself at {at}"
    page = findings_page(status.findings).html()
    assert page.count('<li class="bad">') == 1 and page.index("is down") < page.index("waits for its data")


@pytest.mark.parametrize("failover", [None, 3600])
def test_without_a_quick_failover_the_way_to_continue_is_shown_once(failover: float | None) -> None:
    status = Shop(failover).lose_primary().status()
    assert len(problems(status)) == 1 and text_of(status).count("swarmctl volume promote") == 1
    assert "→ start swarmd there" in text_of(status)


def test_problems_that_the_dead_host_does_not_explain_stay_apart() -> None:
    shop = Shop(failover=None)
    crashing, huge = on_node(shop.holder), service_spec(1)
    crashing.task.container.image = "crashing"
    huge.task.reservations.memory_bytes = 1 << 50
    shop.create_service("pinned", on_node(shop.primary))
    shop.run(10)
    shop.lose_primary()
    for name, spec in {
        "mailer": crashing,
        "huge": huge,
        "late": on_node(shop.primary),
        "nowhere": on_node("n9"),
    }.items():
        shop.create_service(name, spec)
    shop.run(60)
    assert problems(shop.status(failing_for=600)) == {
        f"{shop.primary} down": ["late lacks-tasks", "pinned lacks-tasks", "data home-lost", "db waits-for-data"],
        "mailer crashing": [],
        "huge lacks-tasks": [],
        "nowhere lacks-tasks": [],
        "web server-errors": [],  # they began long before
    }


def test_a_stack_gets_its_problems_and_their_causes_outside_it() -> None:
    shop = Shop(failover=None)
    shop.create_service("other", on_node(shop.primary))
    status = shop.lose_primary().status(reference="shop")
    assert problems(status) == {f"{shop.primary} down": ["data home-lost", "db waits-for-data", "web server-errors"]}
    assert text_of(status).startswith("1 problem in stack shop: 1 service, 1 running task\n")
    assert problems(shop.status(reference="other")) == {f"{shop.primary} down": ["other lacks-tasks"]}


def test_a_member_who_cannot_see_the_cause_sees_the_effect_with_its_advice() -> None:
    shop = Shop(failover=30).lose_primary()
    shop.commit("api", [Create(Team(id="t", spec=TeamSpec(name="db")))])
    status = shop.status(caller=caller_in_team("db"))
    assert problems(status) == {"db waits-for-data": []} and not status.findings[0].causes
    assert "takes over by itself at" in text_of(status)
    with pytest.raises(NotFound):
        shop.status(caller=caller_in_team("db"), reference="shop")


def test_a_dead_proxy_explains_the_unreachable_routes() -> None:
    world, web = World(1, nodes=3), on_node("n2")
    web.routes.add(domain="shop.test", port=80)
    world.create_service("web", web)
    set_proxies(world, "node.id==n1")
    world.run(10)
    world.crash("n1")
    world.run(15)
    for reference in ("", "web"):
        status = status_of(world.snapshot, LEADING, world.now, reference=reference)
        assert problems(status) == {"n1 down": [" no-proxy", "web unreachable"]}


def test_a_full_disk_explains_the_tasks_that_it_keeps_off() -> None:
    world = World(1, nodes=2)
    full = copy_of(world.snapshot.nodes["n1"])
    full.description.problems.add(kind=DISK_FULL, problem="has a full disk")
    world.commit("dispatcher", [Update(full)])
    world.create_service("web", on_node("n1"))
    world.create_service("nowhere", on_node("n9"))
    world.run(10)
    status = status_of(world.snapshot, LEADING, world.now)
    assert problems(status) == {"n1 disk-full": ["web lacks-tasks"], "nowhere lacks-tasks": []}
