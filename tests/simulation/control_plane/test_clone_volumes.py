"""A clone gets the volumes that it needs, whatever their names, and also while a host is down."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.specs.storage.volumes import volume_mounts
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse
from swarm.v1.types_pb2 import Node, VolumeSpec

from orchestrator.cli.commands.stack.files import reported_problems, stack_of_text, user_files
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.volumes.usage import tasks_by_node_and_volume
from orchestrator.features.delivery.clones.keeping import OnProgress
from orchestrator.features.delivery.clones.removal import next_removal_changes, owns_volume
from orchestrator.features.delivery.releases.history import forget_stack
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.project_files import Deployed
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.clones import CloneWorld

MEMBERS = """
name: %s
services:
  db:
    image: good
    volumes: ["data:/data"]
    deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}
    x-clone: {replicas: %d}
volumes: {data: {name: "%s"}}
"""
PER_SLOT = "{{.Service.Name}}-{{.Task.Slot}}"
PATHS = """
name: NAME
services:
  web: {image: good, volumes: ["./uploads:/up", "./nginx.conf:/etc/nginx.conf:ro", "named:/named", "DATA:/data"]}
volumes: {named: {name: NAME-files}, DATA: }
"""


def with_paths(world: CloneWorld, tmp_path: Path, stack: str, data: str) -> Stack:
    text = PATHS.replace("NAME", stack).replace("DATA", data)
    deployed = Deployed([each.spec for each in services_of(world.snapshot, stack)])
    with reported_problems() as problems:
        project = load(
            ["compose.yaml"], Workspace(tmp_path, {}, lambda path: text if "yaml" in path else None), problems
        )
        return converted(project, {}, user_files(), problems, deployed=lambda: deployed)


def start(world: CloneWorld, stack: Stack) -> None:
    world.submit(stack, stack.name)
    world.finish()
    for node_id, volume in tasks_by_node_and_volume(world.snapshot):
        world._report(node_id, world._volumes(node_id) | {volume})


def preview(world: CloneWorld, stack: Stack, original: str) -> list[stacks.StackCopy.Volume]:
    world.submit(stack, stack.name, copy=stacks.StackCopy(source=original))
    world.run(30)
    assert has_served(release := world.snapshot.releases.of_stack(stack.name)[-1]), release
    volumes = list(stored_stack_or_empty(world.snapshot, stack.name).copy.volumes)
    assert {(each.node_id, each.name) for each in volumes} <= tasks_by_node_and_volume(world.snapshot).keys()
    return volumes


@pytest.mark.parametrize(("volume", "lost"), [(PER_SLOT, 1), (PER_SLOT, 3), ("rows", 1)])
def test_a_smaller_form_needs_only_members_that_are_up(volume: str, lost: int) -> None:
    world = CloneWorld(1)
    start(world, stack_of_text(MEMBERS % ("ha", 1, volume)))
    nodes = {task.slot: task.node_id for task in world.serving(services_of(world.snapshot, "ha")[0].id)}
    world.cut(nodes[lost])
    world.run(30)
    (copied,) = preview(world, stack_of_text(MEMBERS % ("one", 1, volume)), "ha")
    assert copied.node_id != nodes[lost]
    assert not preview(world, stack_of_text(MEMBERS % ("none", 0, volume)), "ha")
    if volume == PER_SLOT:
        assert (copied.source, copied.name) == ("ha_db-2" if lost == 1 else "ha_db-1", "one_db-1")
        with pytest.raises(FailedPrecondition, match=r"that node is down.*x-clone"):
            preview(world, stack_of_text(MEMBERS % ("all", 3, volume)), "ha")


@pytest.mark.parametrize(
    ("original", "name"),
    [
        ("wiki", "wiki-fix-signup-form"),
        ("wiki", "wiki-dependabot-pip-requests-oauthlib-2-0"),
        ("customer-portal-prod", "customer-portal-prod-pr1"),
        ("customer-portal-stage", "pr42"),
    ],
)
def test_names_of_any_length_get_their_data(tmp_path: Path, original: str, name: str) -> None:
    world = CloneWorld(1)
    (tmp_path / "uploads").mkdir()
    (tmp_path / "nginx.conf").write_text("a=1")

    files = partial(with_paths, world, tmp_path)

    def mounts(stack: str) -> dict[str, str]:
        return {each.source: each.target for each in volume_mounts(services_of(world.snapshot, stack)[0].spec.task)}

    start(world, files(original, "old"))
    volumes, first = preview(world, files(name, "new"), original), mounts(name)
    assert {(mounts(original)[each.source], first[each.name]) for each in volumes} == {("/up",) * 2, ("/named",) * 2}
    assert f"volume {name}_new starts empty" in " ".join(world.snapshot.releases.of_stack(name)[0].warnings)
    preview(world, files(name, "new"), original)
    assert mounts(name) == first

    begun = world.submit(files(original, "old"), original, rehearse=stacks.RehearsalSpec(only=True))
    assert len(stored_stack_or_empty(world.snapshot, begun.rehearsal.copy).copy.volumes) == 3


class FreezingWorld(CloneWorld):
    """Its nodes need different times. The first one to freeze fails once."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.frozen: dict[str, tuple[float, float]] = {}  # by node id: from when until when
        self.has_failed = False

    async def clone(self, node: Node, request: CloneVolumesRequest, on_progress: OnProgress) -> CloneVolumesResponse:
        assert request.together
        await asyncio.sleep(2 * node.number)
        await on_progress(CloneVolumesResponse(waits=True))
        await asyncio.sleep(0.1 * node.number)
        if not self.has_failed:
            self.has_failed = True
            raise Unavailable("swarmd restarts")
        since = self.now
        await on_progress(CloneVolumesResponse(waits=True))
        self.frozen[node.id] = since, self.now
        return await super().clone(node, request, on_progress)


def test_all_nodes_are_frozen_at_one_instant_and_only_briefly() -> None:
    world = FreezingWorld(1)
    start(world, stack_of_text(MEMBERS % ("ha", 3, PER_SLOT)))
    preview(world, stack_of_text(MEMBERS % ("pr", 3, PER_SLOT)), "ha")
    since, until = zip(*world.frozen.values(), strict=True)
    assert len(since) == 3 and max(since) <= min(until) and max(until) - min(since) < 1


@pytest.mark.slow
@pytest.mark.parametrize("silent_for", [0, 600])
def test_an_unreachable_node_keeps_no_volume_on_another(monkeypatch: pytest.MonkeyPatch, silent_for: int) -> None:
    world = CloneWorld(1)
    remove = world.remove_volumes

    async def not_on_the_first(node: Node, is_wanted: Any) -> None:
        if node.id == "n1":
            await asyncio.sleep(silent_for)
            raise Unavailable("the node does not answer")
        await remove(node, is_wanted)

    monkeypatch.setattr(world, "remove_volumes", not_on_the_first)
    start(world, stack_of_text(MEMBERS % ("ha", 3, PER_SLOT)))
    volumes = preview(world, stack_of_text(MEMBERS % ("pr", 3, PER_SLOT)), "ha")
    world._api(forget_stack(world.snapshot, "pr"))
    world.run(30)
    assert len(volumes) == 3 and {each.node_id for each in volumes if each.name in world._volumes(each.node_id)} <= {
        "n1"
    }


def test_a_stack_with_a_long_name_expires_with_the_volume_of_its_path(tmp_path: Path) -> None:
    world, name = CloneWorld(1), "wiki-dependabot-pip-requests"
    (tmp_path / "uploads").mkdir()
    (tmp_path / "nginx.conf").write_text("a=1")
    for options in ({"expires": duration(60)}, {}):
        stack = with_paths(world, tmp_path, name, "data")
        mounts = stack.services[0].task.container.mounts
        mounts.remove(next(each for each in mounts if each.target == "/named"))
        assert world.submit(stack, name, **options).number == 1
        world.run(20)
    (web,) = services_of(world.snapshot, name)
    volumes = [VolumeSpec(name=each.source, labels=each.volume.spec.labels) for each in volume_mounts(web.spec.task)]
    assert [owns_volume(stored_stack_or_empty(world.snapshot, name), each) for each in volumes] == [True, True]
    world.run(60)
    assert not services_of(world.snapshot, name) and not stored_stack_or_empty(world.snapshot, name).id


@pytest.mark.slow
def test_an_expired_stack_knows_its_volumes_without_their_labels() -> None:
    world = CloneWorld(1)
    world.submit(stack_of_text(MEMBERS % ("pr", 1, "pr_data")), "pr", expires=duration(60))
    world.run(10)
    marked = world.snapshot.with_changes(
        next_removal_changes(world.snapshot, stored_stack_or_empty(world.snapshot, "pr"), 0, str)
    )
    names = ["pr_data", "pr_data.before-2026-01-02T030405", "pr_data.old", "pr_other_data"]
    assert [name for name in names if owns_volume(stored_stack_or_empty(marked, "pr"), VolumeSpec(name=name))] == names[
        :2
    ]


@pytest.mark.parametrize("source", ["pr_db-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}"])
def test_an_expired_stack_knows_the_volumes_of_its_replicas(source: str) -> None:
    world, stack = CloneWorld(1), stack_of_text(MEMBERS % ("pr", 1, "pr_data"))
    stack.services[0].task.container.mounts[0].source = source.replace("pr_db", stack.services[0].name)
    world.submit(stack, "pr", expires=duration(60))
    world.run(10)
    marked = world.snapshot.with_changes(
        next_removal_changes(world.snapshot, stored_stack_or_empty(world.snapshot, "pr"), 0, str)
    )
    names = [f"{stack.services[0].name}-{end}" for end in ("12", "1.before-2026-01-02T030405", "x", "1-other")]
    assert [name for name in names if owns_volume(stored_stack_or_empty(marked, "pr"), VolumeSpec(name=name))] == names[
        :2
    ]
