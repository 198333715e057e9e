"""The default settings of updates, and what the controllers expect of new tasks."""

from typing import Any

import pytest
from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.services import changed_spec, new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, UpdateServiceRequest

from orchestrator.api.services.requests import change_service
from orchestrator.core.controllers.moves import begin_moves
from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.controllers.rebalancing import Move
from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.queries.update_status import has_completed_automatic_rollback, is_paused
from orchestrator.core.services.downtime import downtime_warnings
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.reports import NEVER_READY, PortWait, port_wait, reported_outcome
from tests.support.simulations.control_plane.world import Agent, World

DOMAIN = {"domain": ["shop.test,port=80"]}
NGINX = {"domain": ["front.test,port=80"], "depends-on": ["web"]}
PLAIN = {"label": [], "publish": ["80:80"]}
MOVES = ("drain", "rebalancing")
CAUSES = ("update", "rotation", "canary", *MOVES)


class Shop(World):
    """A stack with `web`, which listens on `port`, and another service. Tasks open it after `warm_up` seconds."""

    def __init__(self, web: dict[str, Any], other: dict[str, Any], port: int = 80, *, is_on: bool = True) -> None:
        self.port, self.warm_up = port, 0.0
        super().__init__(1, nodes=2)
        cluster = copy_of(self.snapshot.cluster)
        cluster.spec.safe_updates = is_on
        self.commit("api", [Update(cluster)])
        self.write_secret("key")
        self.web, self.other = (
            self.create_service(name, new_spec("good", (), {"label": [f"{STACK_LABEL}=a"], **flags}, SettingContext()))
            for name, flags in (("web", web), ("other", other))
        )
        self.settle()
        [self.old] = self.serving(self.web)

    @property
    def service(self) -> types.Service:
        return self.snapshot.services[self.web]

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        if status.HasField("running_since") and self.port:
            status.open_ports[:] = [self.port]
        task = self.snapshot.tasks.get(task_id) or types.Task()
        if task.HasField("upgrade") and status.state == types.TASK_STATE_FAILED:
            status.data = reported_outcome(task, status, has_changed=False)  # these programs write nothing
        super().report(agent, task_id, status)

    def _advance(self, agent: Agent, task: types.Task, following: types.TaskState.ValueType) -> None:
        wait = PortWait.RUNS
        if following == types.TASK_STATE_RUNNING:
            age = self.now - seconds_of(agent.tasks[task.id].at)
            if age < self.warm_up:
                wait = port_wait(task, self.snapshot.revisions[task.revision_id].spec, age)
        if wait is PortWait.WAITS:
            self._schedule_step(agent, task.id)
        elif wait is PortWait.FAILS:
            self._end(agent, task.id, NEVER_READY)
        else:
            super()._advance(agent, task, following)

    def replace_task(self, cause: str) -> None:
        if cause == "update":
            self.release("next")
        elif cause == "rotation":
            self.write_secret("key")
        elif cause == "canary":
            spec, version = (
                changed_spec(self.service.spec, {"force": True}, SettingContext()),
                self.service.meta.version,
            )
            request = UpdateServiceRequest(reference=self.web, version=version, spec=spec, canary_tasks=1)
            self.commit("api", change_service(self.snapshot, request, self.now, ids=self.new_id).changes)
        elif cause == "drain":
            self.set_availability(self.old.node_id, types.AVAILABILITY_DRAIN)
        else:
            [target] = self.agents.keys() - {self.old.node_id}
            self.commit("api", begin_moves(self.snapshot, [Move(self.old, target)], self.now, self.new_id))

    def release(self, image: str) -> str:
        """Returns the announcement."""
        before = self.snapshot
        assert not downtime_warnings(before, self.service.spec)
        self.update_service(self.web, lambda spec: setattr(spec.task.container, "image", image))
        return "".join(downtime_warnings(before, self.service.spec))

    def keeps_old_task(self) -> bool:
        return [task.id for task in self.serving(self.web)] == [self.old.id]


@pytest.mark.parametrize(
    ("web", "other"),
    [
        ({**DOMAIN, "label": [], "update-monitor": "9s"}, {}),
        ({"publish": ["80:80"], "mount": ["source=static,target=/static,ro", "type=tmpfs,target=/tmp"]}, {}),
        (PLAIN, {}),
        ({**PLAIN, "restart-condition": "on-failure"}, {}),
        ({**DOMAIN, "update-delay": "1s"}, {}),
        ({**DOMAIN, "update-parallelism": "0"}, {}),
        ({**DOMAIN, "update-max-failure-ratio": "0.1"}, {}),
        ({"update-order": "start-first"}, {}),
        ({}, NGINX),
        ({}, {"env": ["API=http://web/"]}),
        ({}, {"env": ["API=web:80"]}),
    ],
)
def test_a_server_starts_first_and_rolls_back(web: dict, other: dict) -> None:
    shop = Shop(web, other)
    assert shop.release("crashing") == ""
    shop.settle()
    assert has_completed_automatic_rollback(shop.service) and shop.keeps_old_task()


@pytest.mark.parametrize(
    ("web", "other", "port", "said"),
    [
        ({}, NGINX, 0, ""),
        ({}, {"env": ["SCRAPE=web:9808"]}, 9808, ""),
        ({}, {"env": ["ROLE=web", "API=http://webshop"]}, 80, "order: start-first"),
        ({}, NGINX, 6379, "port 6379 is that of a database."),
        ({**DOMAIN, "mount": ["source=media,target=/media"]}, {}, 80, "it writes to volume media"),
        ({"publish": ["published=81,target=80,mode=host"]}, {}, 80, "mode: ingress"),
        ({**DOMAIN, "update-order": "stop-first"}, {}, 80, ""),
        ({"label": []}, {}, 0, ""),
        ({"label": [], "restart-condition": "on-failure"}, {}, 80, ""),
        ({**PLAIN, "mount": ["source=media,target=/media"]}, {}, 80, ""),
        ({"label": [], "publish": ["5432:5432"]}, {}, 5432, ""),
        ({"label": [], "publish": ["published=81,target=80,mode=host"]}, {}, 80, ""),
    ],
)
def test_workers_and_writers_never_run_twice(web: dict, other: dict, port: int, said: str) -> None:
    shop = Shop(web, other, port)
    announced = shop.release("crashing")
    assert said in announced and bool(said) == bool(announced)
    assert ("start-first" in announced) == ("start-first" in said)
    for _ in range(200):
        shop.run(0.2)
        assert sum(task.id in shop.containers() for task in shop.tasks(shop.web)) <= 1
    assert has_completed_automatic_rollback(shop.service) and shop.serving(shop.web)


@pytest.mark.parametrize(("web", "is_on"), [(DOMAIN, False), (PLAIN, False)])
def test_others_keep_dockers_defaults(web: dict, is_on: bool) -> None:
    shop = Shop(web, {}, is_on=is_on)
    shop.release("crashing")
    shop.run(10)
    assert is_paused(shop.service) and not shop.keeps_old_task()


def test_a_named_failure_action_leaves_the_default_order() -> None:
    shop = Shop({**PLAIN, "update-failure-action": "pause"}, {})
    shop.release("crashing")
    shop.run(10)
    assert is_paused(shop.service) and shop.keeps_old_task()


def test_a_rollback_stops_first_if_the_updates_must() -> None:
    shop = Shop({**PLAIN, "update-order": "stop-first"}, {})
    shop.release("next")
    shop.run(20)
    shop.roll_back(shop.web)
    for _ in range(50):
        shop.run(0.2)
        assert sum(task.id in shop.containers() for task in shop.tasks(shop.web)) <= 1
    assert [task.revision_id for task in shop.serving(shop.web)] == [shop.old.revision_id]


@pytest.mark.parametrize("condition", ["none", "on-failure"])
def test_a_command_that_has_completed_does_not_run_again_because_the_next_ones_fail(condition: str) -> None:
    shop = Shop({"label": [], "restart-condition": condition}, {}, port=0)
    shop.job_completes(shop.agents[shop.old.node_id], shop.old)
    for image in ("crashing", "bad"):
        shop.run(5)
        shop.release(image)
        shop.run(20)
        assert is_paused(shop.service) and shop.service.spec.task.container.image == image


def test_a_plain_service_without_known_clients_still_moves_without_a_gap() -> None:
    shop = Shop({"label": []}, {})
    shop.replace_task("rebalancing")
    assert [task.desired_state for task in shop.tasks(shop.web)] == [types.TASK_STATE_RUNNING] * 2


def test_a_plain_service_keeps_its_old_task_until_the_new_one_listens() -> None:
    shop = Shop(PLAIN, {})
    shop.warm_up = 1000
    shop.release("next")
    shop.run(100)
    assert has_completed_automatic_rollback(shop.service) and shop.keeps_old_task()


@pytest.fixture(params=["routed", "behind nginx"])
def site(request: pytest.FixtureRequest) -> Shop:
    web, other = (DOMAIN, {}) if request.param == "routed" else ({}, NGINX)
    return Shop({**web, "secret": ["key"]}, other)


@pytest.mark.parametrize("cause", CAUSES)
def test_the_old_task_serves_until_a_slow_successor_has_opened_its_port(site: Shop, cause: str) -> None:
    site.warm_up = 50
    site.replace_task(cause)
    site.run(49)
    [new] = (task for task in site.tasks(site.web) if task.id != site.old.id)
    assert site.keeps_old_task()
    if not site.service.spec.routes:
        front_id = site.other if cause in ("update", "rotation") else ""
        assert new.expected == types.Expectation(ports=[80], has_deadline=True, front_id=front_id)
    site.settle()
    assert {task.id for task in site.serving(site.web)} == ({new.id, site.old.id} if cause == "canary" else {new.id})


@pytest.mark.parametrize("cause", CAUSES)
def test_a_successor_that_never_listens_replaces_no_task(site: Shop, cause: str) -> None:
    site.warm_up = 1000
    site.replace_task(cause)
    site.run(200)
    assert site.keeps_old_task() and has_completed_automatic_rollback(site.service) == (cause not in MOVES)
    site.run(60)
    assert site.old.id in site.containers()


@pytest.mark.parametrize(
    ("flags", "waits"), [({}, False), ({"start-timeout": "60s"}, True), ({"ready-cmd": "x"}, True)]
)
def test_without_safe_updates_only_a_service_that_asks_for_it_is_awaited(flags: dict, waits: bool) -> None:
    shop = Shop({**DOMAIN, "update-order": "start-first", **flags}, {}, is_on=False)
    shop.warm_up = 90
    shop.release("next")
    shop.run(70)
    assert is_paused(shop.service) == shop.keeps_old_task() == waits


def test_restarts_and_new_replicas_await_the_port_without_a_deadline() -> None:
    shop = Shop({}, NGINX)
    shop.container_ends(shop.agents[shop.old.node_id], shop.old.id)
    shop.settle()
    shop.scale(shop.web, 2)
    shop.settle()
    assert [task.expected for task in shop.serving(shop.web)] == [types.Expectation(ports=[80])] * 2


def test_an_update_fails_if_its_task_does_not_stay_ready() -> None:
    message = "any words"
    shop = Shop({**DOMAIN, "ready-cmd": "check"}, {})
    shop.release("next")
    shop.run(4)
    new = copy_of(shop.serving(shop.web)[-1])
    new.status.health, new.status.message = types.HEALTH_STATE_UNHEALTHY, message
    new.status.cause = types.TASK_CAUSE_NOT_READY
    shop.report(shop.agents[new.node_id], new.id, new.status)
    shop.run(30)
    assert stall_reason(shop.snapshot, shop.service, shop.now) == f"web.1: {message}"
    shop.settle()
    assert has_completed_automatic_rollback(shop.service) and shop.keeps_old_task()
    assert shop.service.update_status.message.endswith(message)


def test_a_port_that_a_loose_sidecar_may_have_opened_is_not_expected() -> None:
    shop = Shop({"publish": ["80:80"]}, {"network": ["container:web"], "label": [f"{STACK_LABEL}=b"]})
    assert "shares its network namespace" in shop.release("next")
    shop.settle()
    assert [task.HasField("expected") for task in shop.serving(shop.web)] == [False]


@pytest.mark.parametrize(
    ("cause", "flags"),
    [
        *((cause, {}) for cause in (*CAUSES, "rollback")),
        ("update", {"mount": ["source=media,target=/media"]}),
        ("update", {"no-route-check": True}),
    ],
)
def test_only_a_task_that_replaces_another_revision_is_compared_with_it(cause: str, flags: dict) -> None:
    domains = ["*.shop.test/api,port=80,protocol=h2c", "old.test,redirect=shop.test"]
    shop = Shop({"domain": domains, "secret": ["key"], **flags}, {})
    assert not shop.old.expected.route_checks
    if cause == "rollback":
        shop.release("next")
        shop.settle()
        [shop.old] = shop.serving(shop.web)
        shop.roll_back(shop.web)
    else:
        shop.replace_task(cause)
    shop.settle()
    [new] = (task for task in shop.serving(shop.web) if task.id != shop.old.id)
    check = types.RouteCheck(
        host="swarm-check.shop.test", path="/api", h2c=True, port=80, old_port=80, old_revision_id=shop.old.revision_id
    )
    assert new.expected.route_checks == ([] if cause in MOVES or "no-route-check" in flags else [check])
    assert new.expected.has_deadline
    shop.container_ends(shop.agents[new.node_id], new.id)
    shop.settle()
    assert cause == "canary" or not shop.serving(shop.web)[-1].expected.route_checks


def test_turning_the_route_check_off_replaces_no_task() -> None:
    shop = Shop(DOMAIN, {})
    shop.update_service(shop.web, lambda spec: setattr(spec, "no_route_check", True))
    shop.settle()
    assert shop.keeps_old_task()


def test_only_the_first_deployment_waits_for_published_ports() -> None:
    shop = Shop({"publish": ["80:80"]}, {}, port=0)
    assert shop.old.expected.is_first and not shop.serving(shop.other)[0].expected.is_first
    for cause, outcome in ((types.TASK_CAUSE_OPENING_PORTS, 0), (types.TASK_CAUSE_PORT_CLOSED, OUTCOME_CONVERGED)):
        status = copy_of(shop.old).status
        status.cause = cause
        shop.report(shop.agents[shop.old.node_id], shop.old.id, status)
        shop.run(30)
        assert measure_rollout(shop.snapshot, shop.service, types.UpdateStatus(), shop.now).outcome == outcome
    shop.container_ends(shop.agents[shop.old.node_id], shop.old.id)
    for change in (lambda: None, lambda: shop.scale(shop.web, 2), lambda: shop.release("next")):
        change()
        shop.settle()
        assert not any(task.expected.is_first for task in shop.serving(shop.web))


@pytest.mark.parametrize(("is_on", "is_kept"), [(True, True), (False, False)])
def test_a_task_on_a_silent_host_is_not_given_up_for_one_whose_port_is_closed(is_on: bool, is_kept: bool) -> None:
    shop = Shop(PLAIN, {}, is_on=is_on)
    shop.warm_up = 15
    shop.cut(shop.old.node_id)
    shop.run(10)
    shop.heal(shop.old.node_id)
    shop.settle()
    assert shop.keeps_old_task() == is_kept
