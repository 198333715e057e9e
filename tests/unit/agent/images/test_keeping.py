"""A node keeps the images for which the managers chose it."""

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import pytest_asyncio
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import durable
from swarm.v1 import types_pb2 as types

from agent.images.keeping import ImageKeeper
from agent.images.storage.marks import GivenNames, Holds
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


class Node:
    """Both the image store and the mirror. Peers have the images in `offered`."""

    def __init__(self) -> None:
        self.mirror: list[types.Image] = []
        self.stored: set[str] = set()
        self.offered: set[str] = set()
        self.used: set[str] | None = None
        self.expendable: set[str] = set()
        self.awaited: list[tuple[str, float]] = []
        self.fetched: list[str] = []
        self.session = asyncio.Event()
        self._reported: list[tuple[str, bool]] = []
        store: Any = self
        self.keeper = ImageKeeper(store, "me", lambda: self.mirror, self._report, random.Random(1))

    def stamp(self) -> object:
        return frozenset(self.stored)

    async def keep(self, *, used: set[str], published: set[str], expendable: set[str], awaited: list) -> set[str]:
        self.used, self.expendable, self.awaited = used, expendable, awaited
        return self.stored & published

    async def ensure(self, reference: str, digest: str, **_: object) -> None:
        self.fetched.append(digest)
        if digest not in self.offered:
            raise Unavailable("no peer has it")
        self.stored.add(digest)

    def assign(self, *images: types.Image) -> None:
        self.mirror = list(images)
        self.keeper.assigned()

    def reports(self) -> list[tuple[str, bool]]:
        return self._reported

    def _report(self) -> None:
        self._reported = [(each.image_id, each.present) for each in self.keeper.reports]


def image(id_: str, *, used: bool = True, **confirmed: bool) -> types.Image:
    holders = [types.ImageHolder(node_id=node, confirmed=value) for node, value in confirmed.items()]
    variant = types.ImageVariant(image_id=id_, holders=holders)
    return types.Image(id=id_, names=[types.ImageName(name=f"{id_}:1")], used=used, variants=[variant])


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    made = Node()
    running = asyncio.create_task(made.keeper.run(made.session.wait))
    yield made
    await cancel_and_wait(running)


async def test_a_new_holder_fetches_reports_and_is_silent_once_confirmed(node: Node) -> None:
    node.session.set()
    node.offered = {"web"}
    node.assign(image("lost", me=False), image("web", me=False, other=True), image("foreign", other=True))
    await until(lambda: node.reports() == [("web", True)])
    assert node.used == {"lost", "web"} and "foreign" not in node.fetched
    node.assign(image("web", me=True, other=True))
    await until(lambda: not node.reports())


async def test_assignments_with_the_same_images_do_not_read_the_store(node: Node) -> None:
    node.session.set()
    node.assign(image("web", me=True))
    await until(lambda: node.used)
    node.used = None
    node.assign(image("web", me=True))
    await asyncio.sleep(1)
    assert node.used is None
    node.assign(image("web", used=False, me=True))
    await asyncio.sleep(1)
    assert node.used == set()


async def test_an_idle_holder_checks_its_images_only_after_the_store_has_changed(node: Node) -> None:
    node.session.set()
    node.stored = {"web"}
    node.assign(image("web", me=True))
    await until(lambda: node.used)
    node.used = None
    await asyncio.sleep(600)
    assert node.used is None
    node.stored = set()
    await asyncio.sleep(6)
    assert node.reports() == [("web", False)]


async def test_a_failed_fetch_is_repeated(node: Node) -> None:
    node.session.set()
    node.assign(image("web", me=False))
    await until(lambda: node.fetched)
    node.offered = {"web"}
    await until(lambda: node.reports() == [("web", True)])


async def test_a_lost_image_is_reported_and_only_fetched_if_the_managers_say_so(node: Node) -> None:
    node.session.set()
    node.assign(image("web", used=False, me=True))
    await until(lambda: node.reports() == [("web", False)])
    assert node.used == set() and not node.fetched


async def test_without_managers_the_protection_stays_as_it_is(node: Node) -> None:
    node.assign()
    await asyncio.sleep(60)
    assert node.used is None


async def test_the_node_knows_what_only_it_keeps(node: Node) -> None:
    node.assign(image("a", me=True, other=False), image("b", me=True, other=True), image("c", used=False, me=True))
    assert node.keeper.only_here() == ["a:1"]


def test_holds_survive_a_restart_and_a_failed_write_is_repeated(tmp_path: Path) -> None:
    path = tmp_path / "missing" / "held"
    holds = Holds(path)
    holds.replace(["a"], ["a", "b"])
    assert holds.used == {"a"}
    path.parent.mkdir()
    holds.replace(["a"], ["a", "b"])
    assert (Holds(path).used, Holds(path).published) == ({"a"}, {"a", "b"})
    path.write_text("[1")
    assert not Holds(path).published


async def test_a_name_counts_as_given_only_for_the_image_that_got_it(tmp_path: Path) -> None:
    names = GivenNames(tmp_path / "named")
    await names.note("old", "a", 4.0, lambda: {"old"})
    await names.note("web", "a", 5.0, lambda: {"web"})
    assert [names.given_at(*each) for each in (("web", "a"), ("web", "b"), ("old", "a"))] == [5.0, 0.0, 0.0]


async def test_notes_of_names_share_a_write_and_a_repeated_one_needs_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names, many = GivenNames(tmp_path / "named"), [f"web:{number}" for number in range(50)]
    monkeypatch.setattr(durable, "write_atomically", written := Mock(wraps=durable.write_atomically))
    await asyncio.gather(*(names.note(name, "a", 5.0, lambda: many) for name in many))
    await names.note(many[0], "a", 5.0, lambda: many)
    assert written.call_count == 2 and {names.given_at(name, "a") for name in many} == {5.0}


async def test_only_the_removal_of_a_held_image_starts_a_check(node: Node) -> None:
    node.session.set()
    node.stored = {"web"}
    node.assign(image("web", me=True))
    await until(lambda: node.used)
    for removed, used in (("other", None), ("web", {"web"})):
        node.used = None
        node.keeper.removed(removed)
        await asyncio.sleep(1)
        assert node.used == used


async def test_a_full_disk_may_take_what_the_managers_call_expendable(node: Node, tmp_path: Path) -> None:
    old = image("old", used=False, me=True)
    old.expendable = True
    node.session.set()
    node.assign(old, image("named", used=False, me=True))
    await until(lambda: node.expendable == {"old"})
    holds = Holds(tmp_path / "held")
    holds.replace((), ("old", "named"), node.expendable)
    assert holds.needed == {"named"} and Holds(tmp_path / "held").needed == {"old", "named"}


async def test_a_holder_awaits_the_deployment_that_has_published_its_image(node: Node) -> None:
    new, used, old, named = (image(id_, used=id_ == "used", me=True) for id_ in ("new", "used", "old", "named"))
    for each in (new, used, old):
        each.names[0].MergeFrom(types.ImageName(published_at={"seconds": 7}, last_build={"inputs": "same"}))
    old.expendable = True
    node.session.set()
    node.assign(new, used, old, named)
    await until(lambda: node.used)
    assert node.awaited == [("new", 7.0)]
