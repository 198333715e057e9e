"""A problem keeps its identity while it lasts, and every view of a service's health agrees with `status`."""

import re
from collections import defaultdict
from itertools import groupby

import pytest
from swarm.basics.clock import seconds_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api.progress import summarize
from orchestrator.cli.watching.source import service_lines
from orchestrator.console.curve import Curves
from orchestrator.console.pages.overview import overview
from orchestrator.console.pages.service import state
from orchestrator.console.pages.stack import stack_page
from orchestrator.console.reading import Cluster, ServiceDetails, StackDetails
from orchestrator.console.rights import ADMIN
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.queries.restarts import exited_by_itself
from orchestrator.features.findings.finding import Key, key_of
from orchestrator.features.notifications.notifier import CHECK_INTERVAL
from orchestrator.features.notifications.settling import DEBOUNCE_DELAY, Debouncer, problems_to_report
from tests.support.simulations.control_plane.health import LOOPS, TEAM, Crashing, Site, findings_of, metrics_of
from tests.support.simulations.control_plane.seeds import SEEDS
from tests.support.simulations.control_plane.world import World, service_spec

pytestmark = pytest.mark.slow


class Receiver:
    """What a webhook knows."""

    def __init__(self) -> None:
        self._debouncer = Debouncer()
        self.known: dict[Key, types.Notice] = {}
        self.heard: dict[str, list[str]] = defaultdict(list)

    def follow(self, world: World) -> None:
        changes = self._debouncer.changes(problems_to_report(findings_of(world)), self.known, world.now)
        for found in changes.appeared:
            self.known[key_of(found)] = types.Notice(type=found.type, name=found.name, kind=found.kind)
            self.heard[found.name].append(found.kind)
        for notice in changes.over:
            del self.known[key_of(notice)]
            self.heard[notice.name].append("over")


def troubled(world: World) -> set[str]:
    """The services that have a problem. Fails unless all views name the same ones."""
    findings, counts = findings_of(world), TaskCounter(world.snapshot)
    names = {each.name for each in findings if each.type == "service" and not each.note}
    services = [summarize(counts, each) for each in world.snapshot.services]
    front = overview(Cluster(control.GetInfoResponse(leader_id="m"), services=services, findings=findings))
    stack = stack_page(
        StackDetails(0, "", services, control.GetStackResponse(), Curves(900, {}), ADMIN, findings), None
    )
    for each in services:
        rows = [page.regions()["services"].children[f"s-{each.service.id}"] for page in (front, stack)]
        for html in (*rows, state(ServiceDetails(world.now, each, findings=findings), None)):
            assert ('class="sign bad"' in html) == (each.service.spec.name in names), html
    assert {row.reference for row in service_lines(services, findings) if row.detail} == names
    series = re.findall(r"^swarm_finding\{.*", metrics_of(world).decode(), re.MULTILINE)
    labels = [dict(re.findall(r'(\w+)="([^"]*)"', line)) for line in series]
    assert {each["name"] for each in labels if each["type"] == "service" and each["severity"] != "note"} == names
    return names


@pytest.mark.parametrize("seed", SEEDS[:2])
def test_a_crash_loop_is_one_problem_until_it_has_ended(seed: int) -> None:
    world, receiver = Crashing(seed), Receiver()
    seen: dict[str, list[list[tuple[str, str, str]]]] = defaultdict(list)
    for step, _ in enumerate(world.history(2.0)):
        receiver.follow(world)
        findings = [each for each in findings_of(world) if not each.note]
        for name in LOOPS:
            seen[name].append([(each.kind, each.severity, each.team) for each in findings if each.name == name])
        if step % 20 == 0:
            troubled(world)
    crashing = [("crashing", "critical", TEAM)]
    for name, states in seen.items():
        assert [each for each, _ in groupby(states[states.index(crashing) :])] == [crashing, []], name
    assert receiver.heard == {name: ["crashing", "over"] for name in LOOPS}


@pytest.mark.parametrize("seed", SEEDS[:2])
def test_the_webhook_hears_of_a_crash_loop_within_two_minutes_of_its_first_crash(seed: int) -> None:
    world, receiver = Crashing(seed), Receiver()
    first: dict[str, float] = {}
    for _ in world.history(CHECK_INTERVAL):
        receiver.follow(world)
        for task in filter(exited_by_itself, world.snapshot.tasks):
            first.setdefault(task.service_name, seconds_of(task.status.recorded_at))
        untold = LOOPS.keys() - receiver.heard.keys() - {"shop-uneven"}  # a short run makes it wait for a third crash
        assert not [name for name in untold if world.now > first.get(name, world.now) + 120]
        if not untold:
            break
    assert not untold


@pytest.mark.essential
@pytest.mark.parametrize("seed", SEEDS[:10])
def test_all_views_agree_after_any_fault(seed: int) -> None:
    site, receiver = Site(seed), Receiver()
    for _ in range(12):
        site.any_fault()
        lately = []
        for _ in range(int(DEBOUNCE_DELAY / 8) + 2):
            site.run(8)
            receiver.follow(site)
            lately.append(troubled(site))
        notified = {notice.name for notice in receiver.known.values() if notice.type == "service"}
        assert set.intersection(*lately) <= notified <= set.union(*lately)


def test_a_rollback_hides_no_later_outage_from_the_webhook() -> None:
    world, receiver, spec = World(1), Receiver(), service_spec(1)
    spec.update.failure_action = types.FAILURE_ACTION_ROLLBACK
    web = world.create_service("web", spec)

    def wait() -> None:
        for _ in range(30):
            world.run(5)
            receiver.follow(world)

    wait()
    world.update_service(web, lambda spec: setattr(spec.task.container, "image", "bad"))
    wait()
    for node_id in world.agents:
        world.set_availability(node_id, types.AVAILABILITY_PAUSE)
    (task,) = world.serving(web)
    world.container_ends(world.agents[task.node_id], task.id)
    wait()
    assert receiver.heard["web"] == ["rolled-back", "lacks-tasks"]


def test_an_update_ends_a_crash_loop_at_once() -> None:
    world = World(1)
    world.crashing_images["slow"] = 90.0
    web = world.create_service("web", service_spec(3, "slow"))
    world.run(1000)
    assert [each.kind for each in findings_of(world)] == ["crashing"]
    world.update_service(web, lambda spec: setattr(spec.task.container, "image", "good"))
    world.run(45)
    assert not findings_of(world)


def test_a_service_that_uses_its_restart_delay_as_a_schedule_does_not_crash() -> None:
    world, spec = World(1), service_spec(1)
    spec.task.restart.delay.seconds = 20
    world.create_service("report", spec)
    for _ in range(6):
        world.run(25)
        assert not findings_of(world)
        for agent in world.agents.values():
            for task_id in sorted(agent.running):
                world.job_completes(agent, world.snapshot.tasks[task_id])
