"""An expired stack takes the images that it has built, and none that anything else uses."""

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ImageInfo
from swarm.v1.stacks_pb2 import Release, Stack, StackContents, StackSpec

from orchestrator.core.store import Create, Remove, Snapshot, Store, kinds
from orchestrator.features.delivery.clones.images import (
    images_to_remove_from_node,
    next_image_removals,
    record_built_images,
)
from orchestrator.features.delivery.clones.removal import down_nodes_blocking_removal

OWN, OTHER = "sha256:" + "a" * 64, "sha256:" + "b" * 64
TAG, PIN = "docker.io/library/app:pr", f"docker.io/library/app@{OWN}"
STACK = Stack(spec=StackSpec(name="pr"), images=["app:pr", "reg.test/job:pr"], image_digests=[OWN])


def spec(image: str, digest: str = "") -> types.ServiceSpec:
    return types.ServiceSpec(name="web", task={"container": {"image": image, "image_digest": digest}})


def swarm(*objects: object) -> Snapshot:
    return Store().snapshot().with_changes([Create(each) for each in objects])


def test_a_stack_owns_only_what_it_has_built_under_its_own_tag() -> None:
    stack = Stack(spec=StackSpec(name="pr"))
    specs = [spec("app:pr", OWN), spec("pushed:pr", OTHER), spec("app:latest", OTHER)]
    for _ in range(2):
        record_built_images(swarm(), stack, specs, ["app:pr", "app:latest", "unused:pr"])
    assert (stack.images, stack.image_digests) == (["app:pr"], [OWN])


@pytest.mark.parametrize(
    ("id_", "names", "removed"),
    [
        (OWN, [TAG], [TAG]),
        (OWN, [PIN], [PIN]),
        (OWN, [], [OWN]),
        (OTHER, ["reg.test/job:pr"], ["reg.test/job:pr"]),
        (OWN, [TAG, PIN, "docker.io/library/app:latest"], [TAG]),
        (OWN, ["docker.io/library/mine:1"], []),
        (OTHER, [], []),
        (OTHER, ["docker.io/library/pushed:pr"], []),
    ],
)
def test_a_node_removes_the_names_and_images_of_the_stack(id_: str, names: list[str], removed: list[str]) -> None:
    assert list(images_to_remove_from_node(swarm(), STACK, [ImageInfo(id=id_, names=names)])) == removed


@pytest.mark.parametrize(
    "user",
    [
        types.Service(id="s", spec=spec("app:pr")),
        types.Service(id="s", spec=spec("app", OWN)),
        Release(id="r", stack="shop", number=1, contents=StackContents(services=[spec("app", OWN)])),
        types.Image(id=OWN, names=[{"name": "app:kept"}]),
    ],
)
def test_an_image_that_others_use_stays(user: object) -> None:
    assert not list(images_to_remove_from_node(swarm(user), STACK, [ImageInfo(id=OWN, names=[TAG])]))
    assert not next_image_removals(swarm(user), STACK)


def test_the_swarm_forgets_a_nameless_image_at_once() -> None:
    assert next_image_removals(swarm(types.Image(id=OWN), types.Image(id=OTHER)), STACK) == [Remove(kinds.IMAGE, OWN)]


def test_the_stack_waits_for_a_node_that_went_down_while_it_existed() -> None:
    stack = Stack(spec=STACK.spec, images=STACK.images, meta={"created_at": timestamp(100)})
    nodes = (
        types.Node(id=f"n{at}", status={"state": types.NODE_STATE_DOWN, "since": timestamp(at)}) for at in (50, 150)
    )
    assert [node.id for node in down_nodes_blocking_removal(swarm(*nodes), stack)] == ["n150"]
