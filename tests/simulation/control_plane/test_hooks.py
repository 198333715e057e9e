"""Releases run the hooks of Helm in their phases, and leave running stacks alone if their files have not changed."""

from typing import Any

import pytest
from swarm.basics.names import HOOK_LABEL, HOOK_WEIGHT_LABEL
from swarm.specs.manifests import clear_later_settings
from swarm.v1 import types_pb2 as types

from orchestrator.features.delivery.releases.contents import current_objects
from orchestrator.stacks.hooks import keep_order
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import plan
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.databases import DataWorld, only, service
from tests.support.simulations.control_plane.world import Agent

HOOKS = {
    "keys": ("pre-install", "0"),
    "certificates": ("pre-install", "-5"),
    "seed": ("post-install", "10"),
    "migrate": ("post-install,pre-upgrade", "9"),
    "backup": ("pre-upgrade", "none"),
    "announce": ("post-upgrade,pre-install", "1"),
}


def chart(version: str, **images: str) -> Stack:
    """`backup` is the same in each version, and so is the database."""
    specs = [service("shop", "db", "db:1", volume="data"), service("shop", "web", images.get("web", "good"), version)]
    for key, (phases, weight) in HOOKS.items():
        specs.append(service("shop", key, images.get(key, "good"), "" if key == "backup" else version))
        specs[-1].mode.replicated_job.total_completions = 1
        specs[-1].task.restart.condition = types.RESTART_CONDITION_NONE
        specs[-1].labels.update({HOOK_LABEL: phases, HOOK_WEIGHT_LABEL: weight})
    for spec in specs:
        spec.task.container.service_variables.env.append("DB_SERVICE_HOST=db")
    return only(*specs)


class HookWorld(DataWorld):
    """The image `patient` starts only after `migrate` has."""

    def __init__(self, seed: int, **options: Any) -> None:
        self.started: list[str] = []
        super().__init__(seed, **options)

    def starts(self, stack: Stack, *, serves: bool = True) -> list[str]:
        """The services whose tasks a deployment starts, in order."""
        self.started.clear()
        assert has_served(self.release_of(stack)) == serves
        self.run(60)
        return list(dict.fromkeys(self.started))

    def _advance(self, agent: Agent, task: types.Task, following: types.TaskState.ValueType) -> None:
        if following == types.TASK_STATE_RUNNING:
            if self._spec(task).task.container.image == "patient" and "migrate" not in self.started:
                self.after(1.0, lambda: self._advance(agent, task, following))
                return
            self.started.append(task.service_name.removeprefix("shop_"))
        super()._advance(agent, task, following)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_hooks_run_in_their_phases_and_by_their_weights(seed: int) -> None:
    world = HookWorld(seed)
    started = world.starts(chart("A"))
    assert (started[:3], set(started[3:5]), started[5:]) == (
        ["certificates", "keys", "announce"], {"db", "web"}, ["migrate", "seed"],
    )  # fmt: skip
    for version in "BC":
        assert world.starts(chart(version)) == ["backup", "migrate", "web", "announce"]
    world.started.clear()
    world.roll_back_stack(1)
    world.finish()
    assert (world.started, world.running("shop_web")) == (["web"], [("good", "A")])


@pytest.mark.slow
def test_the_same_files_run_nothing_and_show_no_difference() -> None:
    world = HookWorld(1)
    for version in "AB":
        world.starts(chart(version))
        releases = len(world.releases)
        assert (world.starts(chart(version)), len(world.releases)) == ([], releases)
        keep_order(same := chart(version), current_objects(world.snapshot))
        assert not plan(same, current_objects(world.snapshot)).changes


@pytest.mark.slow
def test_a_failed_hook_keeps_the_old_version_and_a_failed_version_runs_no_later_hook() -> None:
    world = HookWorld(1)
    world.starts(chart("A"))
    assert not {"web", "announce"} & set(world.starts(chart("B", migrate="bad"), serves=False))
    assert "announce" not in world.starts(chart("B", web="bad"), serves=False)
    assert world.running("shop_web") == [("good", "A")]
    assert world.starts(chart("B")) == ["backup", "migrate", "web", "announce"]


@pytest.mark.slow
def test_a_failed_installation_continues_where_it_stopped() -> None:
    world = HookWorld(1)
    assert "web" not in world.starts(chart("A", keys="bad"), serves=False)
    started = world.starts(chart("B"))
    assert (started[0], started[-2:]) == ("keys", ["migrate", "seed"]) and not {"certificates", "backup"} & set(started)


@pytest.mark.slow
def test_a_workload_may_need_its_later_hook_to_become_ready() -> None:
    started = HookWorld(1).starts(chart("A", web="patient"))
    assert started.index("migrate") < started.index("web")


def test_a_dependency_of_the_files_wins_over_the_phase() -> None:
    stack = chart("A")
    stack.services[2].depends_on.add(service="shop_db")
    started = HookWorld(1).starts(stack)
    assert started.index("db") < started.index("keys") < started.index("web")


@pytest.mark.slow
def test_what_earlier_versions_left_out_of_the_same_files_replaces_no_task() -> None:
    def translated(*, earlier: bool, hook: str = "quit", variable: str = "A=b") -> Stack:
        stack = chart("A")
        for spec in stack.services:
            container = spec.task.container
            container.pre_stop.command.append(hook)
            container.service_variables.env.append(variable)
            container.non_root = spec.name == "shop_migrate"
            if earlier:
                clear_later_settings(spec.task, guards=True)
                spec.labels.pop(HOOK_LABEL, None)
        return stack

    world = HookWorld(1)
    world.starts(translated(earlier=True))
    assert world.starts(translated(earlier=False)) == []

    world = HookWorld(1)
    world.starts(translated(earlier=False))
    assert world.starts(translated(earlier=False, variable="NEW_SERVICE_HOST=new")) == []
    assert {"db", "web"} <= set(world.starts(translated(earlier=False, hook="other")))
