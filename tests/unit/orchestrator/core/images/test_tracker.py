"""Single decisions of the tracker, and who may have an image. tests/simulation/images has whole distributions."""

import pytest
from swarm.basics.errors import PermissionDenied
from swarm.v1 import types_pb2 as types
from swarm.v1.image_peers_pb2 import AuthorizeTransferRequest, PermitImagesRequest
from swarm.v1.image_peers_pb2 import LocateImageRequest as Request

from orchestrator.api.images.tracker import PERMIT_VALIDITY, TrackerService
from orchestrator.core.images.tracker import MAX_PULLS, OVERDUE, RETENTION, ImageKey, SourceAdvice, Tracker
from orchestrator.core.images.tracker_rights import likely_holders, may_fetch_image
from tests.support.clock import ManualClock
from tests.support.image_world import World

ONE, TWO, OUTSIDE = (f"sha256:{digit * 64}" for digit in "123")
KEY = ImageKey(ONE, "amd64")


def ask(tracker: Tracker, node: str, now: float, key: ImageKey = KEY, **state) -> SourceAdvice:
    return tracker.advise(key, node, Request(**state), now, period=2.0, own=False)


def pulling(now: float = 0.0) -> Tracker:
    tracker = Tracker(lambda _: True)
    assert all(ask(tracker, f"puller{number}", now).pull for number in range(MAX_PULLS))
    return tracker


def test_a_silent_downloader_is_replaced():
    tracker = pulling()
    assert [ask(tracker, "next", now).pull for now in (5, 7)] == [False, True]


def test_a_long_download_gets_company_less_and_less_often():
    tracker, nodes, joined = pulling(), [f"puller{number}" for number in range(MAX_PULLS)], []
    for now in range(0, 600, 2):
        for node in nodes:
            ask(tracker, node, now, pull=Request.PULL_RUNNING)
        if ask(tracker, f"late{now}", now).pull:
            nodes.append(f"late{now}")
            joined.append(now / OVERDUE)
    assert joined == [1, 2, 4, 8]


def test_one_node_cannot_take_all_uploads_of_a_holder():
    tracker, keys = Tracker(lambda _: True), [ImageKey(str(number), "") for number in range(4)]
    for key in keys:
        tracker.add_holders(key, ["holder"], 0)
    assert [ask(tracker, "greedy", 0, key).peer_id for key in keys] == ["holder", "holder", "", ""]
    assert [ask(tracker, node, 0, keys[3]).peer_id for node in "ab"] == ["holder", ""]


def test_a_holder_is_free_while_its_receivers_unpack():
    tracker = Tracker(lambda _: True)
    tracker.add_holders(KEY, ["holder"], 0)
    assert [ask(tracker, node, 0).peer_id for node in "abcd"] == ["holder", "holder", "holder", ""]
    assert ask(tracker, "a", 1, peer_id="holder", unpacking=True) == SourceAdvice()
    assert ask(tracker, "d", 1).peer_id == "holder"


def test_holders_are_forgotten_when_nobody_asks():
    tracker = Tracker(lambda _: True)
    tracker.add_holders(KEY, ["holder"], 0)
    assert ask(tracker, "a", 0).peer_id == "holder"
    tracker.forget_unused(RETENTION + 1)
    assert ask(tracker, "b", RETENTION + 1) == SourceAdvice(pull=True)


@pytest.mark.parametrize(
    ("node", "permitted", "allowed"),
    [
        ("runs", False, {"index", ONE, TWO, OUTSIDE}),
        ("finished", False, set()),
        ("holder", False, {"index", ONE, TWO}),
        ("manager", False, {"index", ONE, TWO}),
        ("idle", False, set()),
        ("idle", True, {"index", ONE, TWO}),
    ],
)
def test_who_may_have_which_image(node, permitted, allowed):
    world = World()
    world.add_node(node, role=types.NODE_ROLE_MANAGER if node == "manager" else types.NODE_ROLE_WORKER)
    digests = {"index": world.publish("web:1", ["holder"], amd64=ONE, arm64=TWO), ONE: ONE, TWO: TWO, OUTSIDE: OUTSIDE}
    for digest in (digests["index"], OUTSIDE):
        world.add_task("runs", digest)
        world.add_task("finished", digest, types.TASK_STATE_FAILED)
    asking = world.snapshot.nodes.get(node)
    assert {
        n for n, each in digests.items() if may_fetch_image(world.snapshot, asking, each, permitted=permitted)
    } == allowed


def test_likely_holders_run_the_image_on_the_same_architecture():
    world = World()
    for name, architecture in {"asks": "amd64", "runs": "amd64", "pulls": "amd64", "foreign": "arm64"}.items():
        world.add_node(name, architecture=architecture)
        world.add_task(name, ONE, types.TASK_STATE_PREPARING if name in ("asks", "pulls") else types.TASK_STATE_RUNNING)
    assert likely_holders(world.snapshot, world.snapshot.nodes.get("asks"), ONE) == {"runs"}


async def never(node, digest):
    raise AssertionError("no agent is asked")


async def test_a_permit_expires():
    world, clock = World(), ManualClock()
    world.add_node("w")
    request = AuthorizeTransferRequest(receiver_id="w", digest=world.publish("web:1", [], amd64=ONE))
    service = TrackerService(lambda: world.snapshot, never, clock=clock)
    await service.Permit(PermitImagesRequest(node_id="w"), None)
    await service.AuthorizeTransfer(request, None)
    clock.advance(PERMIT_VALIDITY)
    with pytest.raises(PermissionDenied):
        await service.AuthorizeTransfer(request, None)
