"""What a rollback may need stays, from the command line to the real API."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Remove, SetTaskStatus, kinds
from orchestrator.stacks.states import is_finished
from tests.support.cli.releases import Swarm, swarm
from tests.support.waiting import eventually

__all__ = ["swarm"]

KINDS = ["secret", "config", "network"]
QUICK = "deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}"


def create(swarm: Swarm, kind: str) -> None:
    swarm.file.write_text("content")
    swarm.run("network create -d overlay old" if kind == "network" else f"{kind} create old {swarm.file}")


def lose(swarm: Swarm, kind: str) -> None:
    """The API refuses this removal, but the data of an upgraded swarm may lack the object."""
    stored = kinds.SECRET if kind == "secret" else kinds.CONFIG
    swarm.served.commit([Remove(stored, each.id) for each in swarm.api.snapshot.table(stored).named("old")])


def files(image: str, kind: str = "", declaration: str = "{external: true}") -> str:
    """`web` gets the object `old`. `worker` decides whether the release finishes."""
    text = f"services:\n  worker: {{image: {image}, {QUICK}}}\n  web: {{image: web, {QUICK}"
    return text + (f", {kind}s: [old]}}\n{kind}s: {{old: {declaration}}}" if kind else "}")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("image", ["slow", "bad"])
def test_an_unfinished_update_keeps_what_it_may_roll_back_to(swarm: Swarm, kind: str, image: str) -> None:
    create(swarm, kind)
    swarm.run(f"service create -q --name web --{kind} old --update-monitor 1ms --update-failure-action pause web")
    flags, code = ("--detach", 0) if image == "slow" else ("-q", 7)
    swarm.run(f"service update {flags} --{kind}-rm old --image {image} web", code)
    assert 'service "web", whose unfinished update may roll back' in swarm.run(f"{kind} rm old", 4)
    swarm.run("service update -q --rollback-monitor 1ms --image next web")
    if kind != "network":  # stopped tasks leave it a moment later
        swarm.run(f"{kind} rm old")
        before = swarm.api.snapshot.services.by_name("web")
        assert f'{kind} "old" that it used was removed' in swarm.run("service rollback web", 10)
        assert swarm.api.snapshot.services.by_name("web") == before


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_an_unfinished_release_keeps_the_external_objects_of_the_one_before(swarm: Swarm, kind: str) -> None:
    create(swarm, kind)
    swarm.deploy(files("app", kind))
    swarm.deploy(files("slow"), "--detach")
    swarm.run("service update -q s_web")
    assert 'stack "s", whose unfinished release 2' in swarm.run(f"{kind} rm old", 4)
    swarm.run("stack rollback -q s")


def fail_slow_tasks(swarm: Swarm) -> None:
    def starting() -> list[types.Task]:
        snapshot = swarm.api.snapshot
        slow = {each.id for each in snapshot.revisions if each.spec.task.container.image == "slow"}
        return [task for task in snapshot.tasks if task.revision_id in slow and task.node_id]

    failed = types.TaskStatus(state=types.TASK_STATE_FAILED, error="it crashed")
    swarm.served.commit([SetTaskStatus(task.id, failed) for task in eventually(starting)])


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_an_update_pauses_if_what_it_would_roll_back_to_was_removed(swarm: Swarm, kind: str) -> None:
    create(swarm, kind)
    swarm.run(f"service create -q --name web --{kind} old --update-monitor 1ms --update-failure-action rollback web")
    swarm.run(f"service update --detach --update-order start-first --{kind}-rm old --image slow web")
    lose(swarm, kind)
    fail_slow_tasks(swarm)
    eventually(lambda: f'{kind} "old" of the previous version was removed' in swarm.run("service inspect --pretty web"))
    assert swarm.api.snapshot.services.by_name("web").update_status.state == types.UPDATE_STATE_PAUSED
    assert swarm.images() == {"web"}


@pytest.mark.slow
def test_a_release_ends_if_what_it_would_roll_back_to_was_removed(swarm: Swarm) -> None:
    create(swarm, "secret")
    swarm.deploy(files("app", "secret"))
    swarm.deploy(files("slow"), "--detach")
    swarm.run("service update -q s_web")
    lose(swarm, "secret")
    fail_slow_tasks(swarm)
    eventually(lambda: all(map(is_finished, swarm.api.snapshot.releases.of_stack("s"))))
    assert swarm.images() == {"app", "web"}
    assert swarm.api.snapshot.services.by_name("s_worker").spec.task.container.image == "app"
    assert 'Release 3: secret "old" was not found' in swarm.run("stack history s")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["secret", "config"])
def test_a_rollback_whose_external_object_is_gone_is_refused_and_changes_nothing(swarm: Swarm, kind: str) -> None:
    create(swarm, kind)
    swarm.deploy(files("app", kind))
    swarm.deploy(files("next"))
    assert "no rollback can return s_web to the previous version" in swarm.run(f"{kind} rm old")
    history = swarm.history()
    printed = swarm.run("stack rollback s", 3)
    assert f'service "s_web" needs the {kind} "old", which no longer exists; create it again' in printed
    assert (swarm.history(), swarm.images()) == (history, {"next", "web"})
    create(swarm, kind)
    swarm.run("stack rollback -q s")
    assert swarm.images() == {"app", "web"}


def test_a_release_prunes_its_own_secret_at_once_because_its_rollback_restores_it(swarm: Swarm) -> None:
    swarm.deploy(files("app", "secret", "{content: key}"))
    swarm.deploy(files("app").replace("image: web", "image: slow"), "--detach --prune")
    assert "s_old" not in swarm.run("secret ls")
    swarm.run("stack rollback -q s")
    assert "s_old" in swarm.run("secret ls")
