"""Which nodes keep the swarm's own images, and what `status` and `node rm` say about them."""

from collections import Counter
from collections.abc import Callable

import pytest
from swarm.builds.limits import DEPLOY_TIMEOUT
from swarm.rules.feature_levels import CLEANUP_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.api.nodes.losses import removal_warnings
from orchestrator.core.images import catalog, garbage, holders, publishing
from orchestrator.core.images.holders import FETCH_TIMEOUT, REMOVAL_DELAY, SETTLE_DELAY
from orchestrator.core.store import Remove, Update, copy_of, kinds
from orchestrator.features.findings.cluster.limits import NEAR_LIMIT_SHARE
from orchestrator.features.findings.workloads.images import image_findings
from tests.support.images.holders import Swarm, image_id, variant


def deployed(*nodes: str) -> tuple[Swarm, str]:
    """The image was built on the first node."""
    swarm = Swarm(*nodes)
    digest = swarm.publish("web:1", "one", nodes[0])
    swarm.deploy("web", "web:1")
    swarm.settle()
    return swarm, digest


def findings(swarm: Swarm) -> list[tuple[str, str]]:
    return [(each.kind, each.severity) for each in image_findings(swarm.snapshot, swarm.now)]


def test_an_image_gets_its_second_holder_when_a_service_uses_it() -> None:
    swarm = Swarm("a", "b", "c")
    digest = swarm.publish("web:1", "one", "b")
    swarm.settle(3600)
    assert swarm.holders(digest) == ["b"] and findings(swarm) == []
    swarm.deploy("web", "web:1")
    swarm.decide()
    assert swarm.holders(digest, confirmed=False) == ["a"] and findings(swarm) == [("image-one-holder", "note")]
    swarm.settle()
    assert swarm.holders(digest) == ["a", "b"] and findings(swarm) == []
    assert not any(node.description.images for node in swarm.snapshot.nodes)
    assert swarm.controller.wake_at() is None


@pytest.mark.parametrize(
    "mishap",
    [
        lambda swarm: swarm.set_ready("a", False),
        lambda swarm: swarm.set_drained("a", True),
        lambda swarm: swarm.set_full("a", True),
    ],
    ids=["down", "drained", "full"],
)
def test_an_unfit_holder_is_released_only_after_its_successor_has_confirmed(mishap: Callable[[Swarm], None]) -> None:
    swarm, digest = deployed("a", "b", "c")
    mishap(swarm)
    swarm.decide()
    assert (swarm.holders(digest), swarm.holders(digest, confirmed=False)) == (["a", "b"], ["c"])
    swarm.settle()
    assert swarm.holders(digest) == ["b", "c"]


def test_the_base_of_a_used_image_has_two_holders() -> None:
    swarm = Swarm("a", "b")
    base = swarm.publish("base:1", "base", "a")
    swarm.publish("web:1", "one", "a", base)
    swarm.settle()
    assert swarm.holders(base) == ["a"]
    swarm.deploy("web", "web:1")
    swarm.settle()
    assert swarm.holders(base) == ["a", "b"] and findings(swarm) == []
    swarm.set_ready("b", False)
    problems = {each.problem for each in image_findings(swarm.snapshot, swarm.now)}
    assert "is only on node a, and the next build of web needs it" in problems
    swarm.set_ready("b", True)
    swarm.remove_service("web")
    swarm.settle(SETTLE_DELAY + 1)
    assert swarm.holders(base) == ["a"]


def test_a_holder_that_lost_the_image_fetches_it_again() -> None:
    swarm, digest = deployed("a", "b")
    swarm.disks["a"].clear()
    swarm.work("a")
    swarm.decide()
    assert swarm.holders(digest) == ["b"]
    swarm.settle()
    assert swarm.holders(digest) == ["a", "b"] and digest in swarm.disks["a"]


def test_holders_that_return_with_wiped_disks_do_not_displace_the_last_copy() -> None:
    swarm, digest = deployed("a", "b", "c")
    swarm.run_task("web", "c")
    for node in "ab":
        swarm.set_ready(node, False)
        swarm.disks[node].clear()
    swarm.settle(3600)
    assert "c" in swarm.holders(digest), "a node with a task has the image"
    for node in "ab":
        swarm.set_ready(node, True)
    swarm.decide()
    swarm.prune("c")
    swarm.settle(SETTLE_DELAY)
    assert len(swarm.holders(digest)) == 2 and all(digest in swarm.disks[node] for node in swarm.holders(digest))


def test_a_late_report_does_not_confirm_a_later_choice() -> None:
    swarm = Swarm("a", "b")
    digest = swarm.publish("web:1", "one", "a")
    swarm.change("b", lambda node: node.description.images.add(image_id=digest, present=True))
    swarm.deploy("web", "web:1")
    swarm.decide()
    assert swarm.holders(digest) == ["a"]


def test_another_node_is_asked_if_a_fetch_does_not_end() -> None:
    swarm = Swarm("a", "b", "c")
    swarm.stuck = {"b", "c"}
    digest = swarm.publish("web:1", "one", "a")
    swarm.deploy("web", "web:1")
    swarm.settle(FETCH_TIMEOUT + 1)
    assert swarm.holders(digest, confirmed=False) == ["b", "c"]
    assert findings(swarm) == [("image-one-holder", "note")], "a first transfer may take minutes"
    swarm.settle(600)
    assert findings(swarm) == [("image-one-holder", "warning")]
    swarm.stuck.remove("c")
    swarm.settle()
    assert (swarm.holders(digest), swarm.holders(digest, confirmed=False)) == (["a", "c"], [])


def test_the_second_holder_is_in_another_zone() -> None:
    swarm = Swarm("a", "b", "c")
    for name, zone in zip("abc", "xxy", strict=True):
        swarm.change(name, lambda node, zone=zone: node.spec.labels.update(zone=zone))  # type: ignore[misc]
    digest = swarm.publish("web:1", "one", "a")
    swarm.deploy("web", "web:1")
    swarm.settle()
    assert swarm.holders(digest) == ["a", "c"]


def test_one_holder_is_a_warning_except_in_a_swarm_of_one_node() -> None:
    swarm, digest = deployed("a")
    assert findings(swarm) == []
    swarm.join("b")
    swarm.set_drained("b", True)
    swarm.settle()
    assert findings(swarm) == [("image-one-holder", "warning")]
    (warning,) = removal_warnings(swarm.snapshot, swarm.snapshot.nodes["a"])
    assert warning.startswith(f'image web:1@{digest[7:19]} was kept only on node "a"')
    swarm.set_drained("b", False)
    swarm.settle()
    assert findings(swarm) == [] and not list(removal_warnings(swarm.snapshot, swarm.snapshot.nodes["a"]))


def test_an_image_without_holders_is_reported_and_a_manager_that_gets_it_keeps_it() -> None:
    """A restored swarm has its images on the manager's host, and no node of the snapshot."""
    swarm, digest = deployed("a", "b", "m")
    swarm.commit([Remove(kinds.NODE, "a"), Remove(kinds.NODE, "b")])
    swarm.settle(3600)
    assert findings(swarm) == [("image-lost", "critical")]
    swarm.disks["m"].add(digest)
    swarm.settle()
    assert swarm.holders(digest) == ["m"] and findings(swarm) == []


@pytest.mark.slow
def test_a_thousand_deployments_leave_only_the_images_of_kept_revisions() -> None:
    swarm = Swarm("a", "b", "c")
    for number in range(1000):
        swarm.publish("web:latest", str(number), "a")
        swarm.deploy("web", "web", kept=3)
        swarm.settle(30)
    swarm.settle(REMOVAL_DELAY)
    for node in "abc":
        swarm.prune(node)
    assert len(catalog.table(swarm.snapshot)) == 3 and sum(map(len, swarm.disks.values())) == 6
    swarm.remove_service("web")
    swarm.settle(REMOVAL_DELAY + 1)
    (image,) = catalog.table(swarm.snapshot)
    assert swarm.holders(image.id) == ["a"] and not image.used


def test_the_name_of_an_unused_image_goes_with_its_last_copy() -> None:
    swarm = Swarm("a", "b")
    swarm.publish("web:1", "one", "a")
    swarm.set_ready("a", False)
    swarm.settle(3600)
    assert catalog.by_name(swarm.snapshot, "web:1") is not None
    swarm.set_ready("a", True)
    swarm.disks["a"].clear()
    swarm.settle()
    assert not catalog.table(swarm.snapshot)


@pytest.mark.slow
def test_in_a_large_swarm_the_work_depends_on_the_images_of_the_lost_node(monkeypatch: pytest.MonkeyPatch) -> None:
    swarm = Swarm(*(f"n{number:04}" for number in range(3000)))
    for number in range(100):
        swarm.publish(f"web:{number}", str(number), "n0000")
        swarm.deploy(f"web{number}", f"web:{number}")
    swarm.settle()
    second = Counter(node for image in catalog.table(swarm.snapshot) for node in swarm.holders(image.id)[1:])
    assert len(second) == 100, "the copies are spread"
    looked_at: list[types.Node | None] = []
    can_hold = holders.can_hold_images
    monkeypatch.setattr(holders, "can_hold_images", lambda node: looked_at.append(node) or can_hold(node))  # type: ignore[func-returns-value]
    swarm.set_ready("n2999", False)
    swarm.decide()
    assert len(looked_at) <= 2
    swarm.set_ready("n0000", False)
    swarm.decide()
    assert len(looked_at) < 3 * 3000, "the nodes are ranked once, not once for each image"


def expendable(swarm: Swarm) -> list[str]:
    return sorted(name.name for image in catalog.table(swarm.snapshot) if image.expendable for name in image.names)


def released(*tags: str) -> Swarm:
    """Each release has a tag of its own, and two revisions are kept."""
    swarm = Swarm("a", "b")
    for tag in tags:
        swarm.build(f"shop:{tag}", tag, "a")
        swarm.deploy("shop", f"shop:{tag}", kept=2)
        swarm.settle()
    return swarm


def test_the_images_of_forgotten_releases_are_expendable_unless_a_user_names_them() -> None:
    swarm = released("1", "2", "3", "4", "5")
    assert expendable(swarm) == ["shop:1", "shop:2", "shop:3"]
    swarm.publish("shop:good", "1", "a")
    swarm.deploy("other", "shop:2")
    swarm.settle(2 * DEPLOY_TIMEOUT)
    assert expendable(swarm) == ["shop:3"]


def test_a_deployment_has_time_to_use_what_it_built_and_its_bases_stay() -> None:
    swarm = released("1", "2", "3")
    swarm.build("shop:1", "1", "a")
    swarm.build("site:1", "site", "a", swarm.build("base:1", "base", "a"))
    swarm.settle(DEPLOY_TIMEOUT - 1)
    assert not expendable(swarm)
    swarm.deploy("site", "site:1")
    swarm.settle(2)
    assert expendable(swarm) == ["shop:1"]


def test_a_full_node_does_not_pass_an_expendable_image_on_and_the_name_goes_with_it() -> None:
    swarm = released("1", "2", "3")
    digest = catalog.by_name(swarm.snapshot, "shop:1").id
    swarm.set_full("a", True)
    swarm.settle(SETTLE_DELAY)
    assert swarm.holders(digest) == ["a"]
    swarm.disks["a"].remove(digest)
    swarm.settle()
    assert catalog.by_name(swarm.snapshot, "shop:1") is None


def delay_cleanup(swarm: Swarm, is_delayed: bool) -> None:
    cluster = copy_of(swarm.snapshot.cluster)
    cluster.spec.labels.clear()
    if is_delayed:
        cluster.spec.labels[CLEANUP_LABEL] = "2030-01-01T00:00:00Z"
    swarm.commit([Update(cluster)])


def deploy_many(swarm: Swarm, numbers: range) -> None:
    """Each deployment has a new tag. The image of `shop` changes, and that of `worker` never does."""
    for number in numbers:
        for service, content in ("shop", f"{number}"), ("worker", "worker"):
            swarm.build(f"{service}:{number}", content, "a")
            swarm.deploy(service, f"{service}:{number}")
        swarm.settle(REMOVAL_DELAY)


def names(swarm: Swarm, repository: str) -> set[str]:
    found = (name.name.partition(":") for image in catalog.table(swarm.snapshot) for name in image.names)
    return {tag for name, _, tag in found if name == repository}


def test_deployments_leave_a_limited_number_of_images_and_names_for_a_week() -> None:
    swarm = Swarm("a", "b")
    deploy_many(swarm, range(1))
    swarm.publish("shop:good", "0", "a")
    swarm.deploy("old", "worker:0")
    deploy_many(swarm, range(1, 120))
    assert names(swarm, "shop") == {"good", "0", *map(str, range(110 - garbage.KEPT_EXPENDABLE, 120))}
    assert names(swarm, "worker") == {"0", *map(str, range(120 - garbage.KEPT_NAMES, 120))}
    swarm.settle(garbage.EXPENDABLE_AGE + 2 * REMOVAL_DELAY)
    assert (
        names(swarm, "shop") == {"good", "0", *map(str, range(110, 120))} and len(catalog.table(swarm.snapshot)) == 12
    )


def test_garbage_stays_while_the_cleanup_is_delayed_and_is_listed_beforehand(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage, "KEPT_EXPENDABLE", 3)
    monkeypatch.setattr(garbage, "KEPT_NAMES", 13)
    swarm = Swarm("a", "b")
    delay_cleanup(swarm, True)
    deploy_many(swarm, range(15))
    found = garbage.garbage_beyond_limits(swarm.snapshot, swarm.now)
    assert [image.names[0].name for image in found.images] == ["shop:0", "shop:1"]
    assert found.names == ["worker:0", "worker:1"]
    swarm.settle(2 * garbage.EXPENDABLE_AGE)
    assert len(names(swarm, "shop")) == len(names(swarm, "worker")) == 15
    assert len(garbage.garbage_beyond_limits(swarm.snapshot, swarm.now).images) == len(expendable(swarm)) == 5

    delay_cleanup(swarm, False)
    swarm.settle()
    assert names(swarm, "shop") == set(map(str, range(5, 15)))
    deploy_many(swarm, range(15, 16))
    assert names(swarm, "worker") == set(map(str, range(3, 16)))


def test_a_delayed_cleanup_lets_no_deployment_reach_the_limits_of_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    assert (
        garbage.MOST_EXPENDABLE < NEAR_LIMIT_SHARE * publishing.MAX_IMAGES
        and garbage.MOST_NAMES < NEAR_LIMIT_SHARE * publishing.MAX_NAMES
    )
    monkeypatch.setattr(garbage, "MOST_EXPENDABLE", 5)
    monkeypatch.setattr(garbage, "MOST_NAMES", 12)
    swarm = Swarm("a", "b")
    delay_cleanup(swarm, True)
    deploy_many(swarm, range(20))
    assert (len(expendable(swarm)), len(names(swarm, "worker"))) == (5, 12)


def test_a_deployed_image_with_several_platforms_becomes_expendable() -> None:
    swarm = Swarm("a", "b")
    swarm.disks["a"], swarm.disks["b"] = {image_id("amd")}, {image_id("arm")}
    image = publishing.image_from_variants([variant("amd", "a"), variant("arm", "b", "arm64")])
    swarm.commit(publishing.publish_build(swarm.snapshot, image, ["shop:1"], "inputs", swarm.now))
    swarm.settle(DEPLOY_TIMEOUT + 1)
    assert expendable(swarm) == ["shop:1"]


@pytest.mark.slow
def test_deployments_and_previews_leave_nothing_that_grows() -> None:
    swarm, sizes = Swarm("a", "b"), []
    for number in range(0, 320, 4):
        swarm.build(f"preview-{number}:latest", f"preview {number}", "b")
        swarm.deploy("preview", f"preview-{number}:latest")
        deploy_many(swarm, range(number, number + 4))
        swarm.remove_service("preview")
        sizes.append(sum(each.ByteSize() for each in (*catalog.table(swarm.snapshot), *swarm.snapshot.nodes)))
    assert max(sizes[60:]) < 1.05 * max(sizes[30:40]) and len(swarm.controller._next_check_at) < 100
