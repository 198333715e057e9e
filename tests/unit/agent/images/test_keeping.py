"""A node keeps the images for which the managers chose it."""

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import pytest_asyncio
from swarm.basics.errors import NotFound, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import durable
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import FailoverImages

from agent.images.failover import FailoverFetcher
from agent.images.keeping import ImageKeeper
from agent.images.registry.credentials import OwnLogins, no_logins
from agent.images.storage.marks import GivenNames, Holds
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


class Node:
    """Both the image store and the mirror. Peers have the images in `offered`."""

    def __init__(self) -> None:
        self.mirror: list[types.Image] = []
        self.for_failover: list[FailoverImages] = []
        self.is_full = False
        self.failures: list[str] = []
        self.rights: list[tuple[list[str], bool, str]] = []  # of each fetch: passwords, `own` and `team`
        self.stored: set[str] = set()
        self.offered: set[str] = set()
        self.used: set[str] | None = None
        self.expendable: set[str] = set()
        self.awaited: list[tuple[str, float]] = []
        self.fetched: list[str] = []
        self.session = asyncio.Event()
        self._reported: list[tuple[str, bool]] = []
        store: Any = self
        rng = random.Random(1)
        failover = FailoverFetcher(store, lambda: self.for_failover, lambda: self.is_full, self._report, rng)
        self.keeper = ImageKeeper(store, "me", lambda: self.mirror, self._report, rng, failover=failover)

    def stamp(self) -> object:
        return frozenset(self.stored)

    async def keep(self, *, used: set[str], published: set[str], expendable: set[str], awaited: list) -> set[str]:
        self.used, self.expendable, self.awaited = used, expendable, awaited
        return self.stored & published

    async def ensure(
        self, reference: str, digest: str, logins: OwnLogins = no_logins, *, own: bool, team: str = ""
    ) -> None:
        self.fetched.append(digest)
        self.rights.append(([each.password for each in await logins()], own, team))
        if digest not in self.offered:
            raise Unavailable("no peer has it")
        self.stored.add(digest)

    async def require(self, reference: str) -> Mock:
        if (digest := reference.partition("@")[2]) not in self.stored:
            raise NotFound(reference)
        return Mock(id=digest)

    def stand_by(self, *digests: str, **fields: Any) -> None:
        images = [types.TaskImage(name="db:1", digest=digest) for digest in digests]
        self.for_failover = [FailoverImages(id="db", images=images, **fields)] if digests else []
        self.keeper.assigned()

    def assign(self, *images: types.Image) -> None:
        self.mirror = list(images)
        self.keeper.assigned()

    def reports(self) -> list[tuple[str, bool]]:
        return self._reported

    def _report(self) -> None:
        self._reported = [(each.image_id, each.present) for each in self.keeper.reports]
        self.failures = [f"{each.digest}: {each.error}" for each in self.keeper.failover.failures]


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


async def test_the_images_for_a_failover_are_fetched_with_the_services_rights_and_kept(node: Node) -> None:
    node.session.set()
    node.offered = {"one", "two"}
    node.stand_by("one", team_id="shop", logins=[types.LoginSpec(password="sesame")])
    await until(lambda: node.used == {"one"})
    assert node.rights == [(["sesame"], False, "shop")]
    node.stand_by("two")
    await until(lambda: node.used == {"two"})
    node.stored.clear()
    await asyncio.sleep(10)
    assert node.stored == {"two"} and node.fetched == ["one", "two", "two"]
    node.stand_by()
    await until(lambda: node.used == set())


async def test_a_failed_fetch_is_reported_until_a_retry_succeeds_and_delays_no_other(node: Node) -> None:
    node.session.set()
    node.offered = {"two"}
    node.stand_by("one", "two")
    await until(lambda: node.used == {"two"})
    await asyncio.sleep(3600)
    assert node.failures == ["one: no peer has it"] and len(node.fetched) < 50
    node.offered.add("one")
    await asyncio.sleep(300)
    assert node.used == {"one", "two"} and not node.failures


async def test_new_logins_are_tried_at_once_and_an_old_failure_ends_with_its_release(node: Node) -> None:
    node.session.set()
    node.stand_by("one")
    await asyncio.sleep(3600)
    node.stand_by("one", logins=[types.LoginSpec(password="new")])
    await asyncio.sleep(0.1)
    assert node.rights[-1][0] == ["new"] and node.failures
    node.stand_by()
    await until(lambda: not node.failures)


async def test_a_full_node_keeps_its_images_for_a_failover_and_fetches_no_more(node: Node) -> None:
    node.stored, node.offered, node.is_full = {"one"}, {"one", "two"}, True
    node.stand_by("one", "two")
    node.session.set()
    await until(lambda: node.failures == ["two: its disk is full"])
    assert node.used == node.stored == {"one"}
