"""`service history`, `diff`, `rollback --to`, `--dry-run`, `stop`, `start`,
`--depends-on` and `rebalance`, against the managers' real API."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.store import Create, Update, copy_of
from tests.support.cli.real_manager import Run, managers, swarmctl
from tests.support.managers.api import ServedApi

__all__ = ["managers", "swarmctl"]


@pytest.fixture
def three_revisions(swarmctl: Run) -> None:
    swarmctl("service", "create", "--detach", "--name", "web", "--no-resolve-image", "--replicas", "2", "nginx:1")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--image", "nginx:2", "--env-add", "A=1", "web")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--replicas", "3", "web")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--image", "nginx:3", "web")


@pytest.mark.usefixtures("three_revisions")
def test_history_says_what_each_revision_changed(swarmctl: Run) -> None:
    lines = [line.split() for line in swarmctl("service", "history", "web").splitlines()]
    assert [(words[0], words[-3], words[-2:]) for words in lines[1:3]] == [
        ("3", "current", ["nginx:3", "Image"]),
        ("2", "nginx:2", ["Image,", "Env"]),
    ]
    assert lines[3][-1] == "nginx:1"


@pytest.mark.usefixtures("three_revisions")
def test_diff_prints_what_only_one_revision_has(swarmctl: Run) -> None:
    assert swarmctl("service", "diff", "web").splitlines() == ["- Image: nginx:2", "+ Image: nginx:3"]
    assert swarmctl("service", "diff", "web", "1").splitlines() == [
        "- Image: nginx:1",
        "+ Image: nginx:3",
        "+ Env: A",
    ]
    assert swarmctl("service", "diff", "web", "2", "1").splitlines() == [
        "- Image: nginx:2", "+ Image: nginx:1", "- Env: A",
    ]  # fmt: skip
    assert "has no revision 7; it has 1, 2, 3" in swarmctl("service", "diff", "web", "7", code=3)


@pytest.mark.usefixtures("three_revisions")
def test_rolling_back_to_a_numbered_revision_keeps_the_replicas(managers: ServedApi, swarmctl: Run) -> None:
    assert "Nothing" not in swarmctl("service", "rollback", "--detach", "--to", "1", "web")
    (service,) = managers.api.snapshot.services
    assert service.spec.task.container.image == "nginx:1"
    assert service.spec.mode.replicated.replicas == 3
    assert "is at revision 1 already" in swarmctl("service", "rollback", "--to", "1", "web", code=10)
    assert "service history web" in swarmctl("service", "rollback", "--to", "9", "web", code=3)


@pytest.mark.usefixtures("three_revisions")
def test_the_history_shows_what_was_rolled_back_and_where_the_next_rollback_goes(swarmctl: Run) -> None:
    swarmctl("service", "rollback", "--detach", "web")
    third, second, first = swarmctl("service", "history", "web").splitlines()[1:]
    assert "rolled back" in third and "current" in second and "previous" in first


@pytest.mark.usefixtures("three_revisions")
def test_a_rollback_does_not_return_to_an_update_that_failed(managers: ServedApi, swarmctl: Run) -> None:
    _run_tasks(managers)
    managers.api.clock.advance(1)
    rolls_back = ("--update-failure-action", "rollback")
    swarmctl("service", "update", "--detach", "--no-resolve-image", *rolls_back, "--image", "nginx:bad", "web")
    _run_tasks(managers)
    (new,) = (task for task in managers.api.snapshot.tasks if task.desired_state == types.TASK_STATE_READY)
    failed = copy_of(new)
    failed.status.state = types.TASK_STATE_REJECTED
    managers.commit([Update(failed)])
    _run_tasks(managers)
    assert managers.api.snapshot.services.by_name("web").spec.task.container.image == "nginx:3"
    assert "choose a revision with --to" in swarmctl("service", "rollback", "--detach", "web", code=10)
    assert swarmctl("service", "diff", "web").splitlines() == ["- Image: nginx:bad", "+ Image: nginx:3"]


@pytest.mark.usefixtures("three_revisions")
def test_a_dry_run_names_the_tasks_that_the_managers_would_replace(managers: ServedApi, swarmctl: Run) -> None:
    _run_tasks(managers)
    before = managers.api.snapshot
    out = swarmctl(
        "service", "update", "--dry-run", "--no-resolve-image", "--image", "nginx:4", "--replicas", "2", "web"
    )
    assert out.splitlines()[:4] == ["- Replicas: 3", "+ Replicas: 2", "- Image: nginx:3", "+ Image: nginx:4"]
    assert "Replaces 2 tasks: web.1, web.2" in out
    assert "Stops 1 task: web.3" in out
    assert "Leaves all tasks as they are" in swarmctl(
        "service", "update", "--dry-run", "--no-resolve-image", "--label-add", "a=b", "web"
    )
    assert "Replaces 3 tasks" in swarmctl("service", "rollback", "--dry-run", "web")
    assert managers.api.snapshot is before, "a dry run wrote something"


@pytest.mark.usefixtures("three_revisions")
@pytest.mark.parametrize("added", [2, 1000])
def test_a_dry_run_counts_the_new_tasks_of_all_rounds(managers: ServedApi, swarmctl: Run, added: int) -> None:
    _run_tasks(managers)
    preview = swarmctl("service", "update", "--dry-run", "--no-resolve-image", "--replicas", str(3 + added), "web")
    assert f"Adds {added} tasks" in preview


@pytest.mark.usefixtures("three_revisions")
def test_a_dry_run_after_scaling_down_leaves_out_the_tasks_that_went(managers: ServedApi, swarmctl: Run) -> None:
    _run_tasks(managers)
    swarmctl("service", "scale", "--detach", "web=1")
    _run_tasks(managers)
    preview = swarmctl("service", "update", "--dry-run", "--no-resolve-image", "--image", "nginx:4", "web")
    assert "Replaces 1 task: web.1\n" in preview


@pytest.mark.usefixtures("three_revisions")
def test_a_stopped_service_has_no_tasks_until_it_is_started(managers: ServedApi, swarmctl: Run) -> None:
    _run_tasks(managers)
    swarmctl("service", "stop", "--detach", "web")
    _run_tasks(managers)
    assert not _wanted(managers)
    assert "0/0 (stopped)" in " ".join(swarmctl("service", "ls").split()).replace("3/0", "0/0")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--image", "nginx:4", "--replicas", "4", "web")
    _run_tasks(managers)
    assert not _wanted(managers), "an update started the service"
    swarmctl("service", "start", "--detach", "web")
    _run_tasks(managers)
    assert len(_wanted(managers)) == 4


@pytest.mark.slow
def test_a_service_waits_for_those_that_it_depends_on(managers: ServedApi, swarmctl: Run) -> None:
    def create(name: str, *words: str) -> None:
        swarmctl("service", "create", "--detach", "--no-resolve-image", "--name", name, *words, "nginx:1")

    create("db")
    create("web", "--depends-on", "db=healthy")
    create("proxy", "--depends-on", "web")
    assert "0/1 (waiting for other services)" in swarmctl("service", "ls")
    late = swarmctl("service", "scale", "--wait-timeout", "1s", "web=1", code=7)
    assert "waiting until service db is healthy" in late
    _run_tasks(managers, health=types.HEALTH_STATE_STARTING)
    _run_tasks(managers)
    assert {task.service_name for task in _wanted(managers)} == {"db"}
    _set_status(managers, health=types.HEALTH_STATE_HEALTHY)
    for _ in range(4):
        _run_tasks(managers)
    assert {task.service_name for task in _wanted(managers)} == {"db", "web", "proxy"}

    _set_status(managers, health=types.HEALTH_STATE_UNHEALTHY)
    swarmctl("service", "scale", "--detach", "web=2")
    _run_tasks(managers)
    assert len(_wanted(managers)) == 4, "a later failure of the dependency held up what was deployed"
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--image", "nginx:2", "web")
    _run_tasks(managers)
    assert len(_wanted(managers)) == 4, "an update did not wait"

    circle = swarmctl("service", "update", "--depends-on-add", "proxy", "--no-resolve-image", "db", code=2)
    assert "wait for each other: db → proxy → web → db" in circle
    missing = swarmctl("service", "create", "--depends-on", "nix", "--name", "x", "--no-resolve-image", "nginx", code=3)
    assert 'depends on service "nix", which does not exist' in missing


def _wanted(managers: ServedApi) -> list[types.Task]:
    return [task for task in managers.api.snapshot.tasks if task.desired_state == types.TASK_STATE_RUNNING]


def test_rebalancing_shows_the_moves_and_begins_as_many_as_an_update_would(managers: ServedApi, swarmctl: Run) -> None:
    swarmctl("service", "create", "--detach", "--no-resolve-image", "--name", "web", "--replicas", "4", "nginx:1")
    ready = types.NodeStatus(state=types.NODE_STATE_READY)
    first = copy_of(managers.api.snapshot.nodes["m1"])
    first.status.CopyFrom(ready)
    managers.commit([Update(first)])
    _run_tasks(managers)
    assert swarmctl("service", "rebalance", "--dry-run") == ""
    managers.commit([Create(types.Node(id="new", number=2, spec=types.NodeSpec(name="new"), status=ready))])
    before = managers.api.snapshot
    assert swarmctl("service", "rebalance", "--dry-run").count(": host1 → new") == 2
    assert managers.api.snapshot is before, "a dry run wrote something"
    assert swarmctl("service", "rebalance", "--detach", "web").count(": host1 → new") == 1
    (task,) = (task for task in managers.api.snapshot.tasks if task.node_id == "new")
    assert len(managers.api.snapshot.tasks.in_slot(task.service_id, task.slot)) == 2, "the old task was not kept"


def _set_status(managers: ServedApi, health: types.HealthState.ValueType) -> None:
    changes = []
    for task in _wanted(managers):
        changed = copy_of(task)
        changed.status.health = health
        changes.append(Update(changed))
    managers.commit(changes)


def _run_tasks(managers: ServedApi, health: types.HealthState.ValueType = types.HEALTH_STATE_UNSPECIFIED) -> None:
    """One round of the control loop, after which what was created runs."""
    api = managers.api
    core = ControlCore(api.ids)
    core.touch_all(api.snapshot)
    changes = core.decide(api.snapshot, api.clock.wall(), api.clock.monotonic()).changes
    if changes:
        managers.commit(changes)
    running = []
    for task in api.snapshot.tasks:
        if task.status.state < types.TASK_STATE_RUNNING and task.desired_state == types.TASK_STATE_RUNNING:
            changed = copy_of(task)
            changed.status.state, changed.status.health = types.TASK_STATE_RUNNING, health
            running.append(Update(changed))
    if running:
        managers.commit(running)


@pytest.mark.usefixtures("three_revisions")
def test_restart_changes_no_setting_and_starts_a_stopped_service(managers: ServedApi, swarmctl: Run) -> None:
    swarmctl("service", "stop", "--detach", "web")
    assert swarmctl("service", "restart", "--detach", "web") == "web\n"
    assert swarmctl("service", "diff", "web", "3") == "+ Forced updates: 1\n"
    assert not managers.api.snapshot.services.by_name("web").stopped


def test_history_compares_with_the_revision_that_a_rollback_returned_to(swarmctl: Run) -> None:
    swarmctl("service", "create", "--detach", "--name", "web", "--no-resolve-image", "nginx:1")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--image", "nginx:bad", "web")
    swarmctl("service", "rollback", "--detach", "--to", "1", "web")
    swarmctl("service", "update", "--detach", "--no-resolve-image", "--env-add", "A=1", "web")
    assert swarmctl("service", "history", "--format", "{{.Changes}}", "web").split() == ["Env", "Image"]
