"""Chooses the nodes that keep the swarm's own images, and removes the images that have neither a name nor a use. Pure.

The swarm's *own* images are stored on its nodes instead of in a registry.

An image has one *variant* for each platform. A node that keeps a variant is its *holder*. An image that is in use has
`COPIES` holders, and so have its base images. An unused image with a name has one holder. A new holder fetches the
image and confirms that. A holder is *released* (removed from the list of holders) only when enough others have confirmed
their copies. Until then, a node remains a holder even if it is down or drained, or its disk is full.

An image becomes *expendable* if all its names came from deployments, and nothing needs it any more. It keeps its names
and its holder, but the holder removes it if its disk fills. Expendable images lose their names if they exceed the
limits in `garbage`.

A node reports an image only if its copy has arrived or is missing (`ImageReport`), so nodes' descriptions stay small.
After a change of a node, the leader checks only the images that it holds, and those that lack holders.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, islice

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import DISK_FULL
from swarm.builds.limits import DEPLOY_TIMEOUT
from swarm.rules.feature_levels import delays_cleanup
from swarm.specs.containers.task_parts import image_users
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    TASK_STATE_RUNNING,
    Cluster,
    Image,
    ImageHolder,
    ImageVariant,
    Node,
    ServiceRevision,
)

from orchestrator.core.images import catalog, garbage
from orchestrator.core.store import (
    Change,
    Decision,
    ObjectChange,
    Remove,
    Snapshot,
    Update,
    copy_of,
    earliest,
    kinds,
)
from orchestrator.core.store.tables import zone_of

COPIES = 2
MAX_HOLDERS = 12  # of one variant, including those that have not confirmed
FETCH_TIMEOUT = 120.0  # seconds after which one more node is asked; the slow one continues
SETTLE_DELAY = 20.0  # seconds in which a node that came back reports the images that it lost
REMOVAL_DELAY = 60.0  # seconds that an image stays without a name, for requests that have just resolved it
MAX_EXPIRING = 100  # images in one step
CANDIDATES = 20  # nodes with tasks, and other nodes, that one choice of a holder compares


@dataclass
class ImageHolders:
    """Decides on the leader which nodes keep each image, and remembers which images it must check again.

    Call `touch` for every change of the store."""

    _touched: set[str] | None = None  # None: all images
    _lacking_holders: set[str] = field(default_factory=set)  # the images that have too few usable holders
    _next_check_at: dict[str, float] = field(default_factory=dict)

    def touch_all(self) -> None:
        """Makes the next `step` check all images."""
        self._touched = None

    def touch(self, snapshot: Snapshot, change: ObjectChange) -> None:
        """Makes the next `step` check the images that this change of the store may affect."""
        if self._touched is None:
            return
        images, obj = catalog.table(snapshot), change.old if change.new is None else change.new
        if isinstance(obj, Image):
            self._touched.update((obj.id,), obj.bases, change.old.bases if isinstance(change.old, Image) else ())
        elif isinstance(obj, ServiceRevision | Release):
            for digest in (*_image_digests_used_by(change.old), *_image_digests_used_by(change.new)):
                self._touched.update(
                    each.id for each in (images.get(digest), *images.with_platform_image_id(digest)) if each
                )
        elif isinstance(obj, Node) and images:
            if _node_state_relevant_to_holding(change.old) != _node_state_relevant_to_holding(change.new):
                self._touched.update(self._lacking_holders, (each.id for each in images.stored_on_node(obj.id)))
            elif isinstance(change.old, Node) and change.old.description.images != obj.description.images:
                reported = (images.with_platform_image_id(report.image_id) for report in obj.description.images)
                self._touched.update(each.id for found in reported for each in found)
        elif isinstance(change.old, Cluster) and delays_cleanup(change.old) and not delays_cleanup(snapshot.cluster):
            self._touched.update(each.id for each in images.expendable())

    def wake_at(self) -> float | None:
        return earliest(self._next_check_at.values())

    def step(self, snapshot: Snapshot, now: float) -> list[Change]:
        """The changes for the images that were touched, whose next check is due, or that exceed the limits in `garbage`.

        The changes add and release holders, remove the names of expired images, and remove the images that nothing needs.

        `now` is the wall-clock time. Call `touch_all` if the changes are not committed."""
        images = catalog.table(snapshot)
        due = {*self._lacking_holders, *self._next_check_at, *images.ids()} if self._touched is None else self._touched
        due |= {id_ for id_, at in self._next_check_at.items() if at <= now}
        self._touched = set()
        nodes = _HolderChooser(snapshot)
        changes: list[Change] = []
        expired = {each.id for each in garbage.expired_images(snapshot, now)[:MAX_EXPIRING]} if due else set()
        for id_ in sorted(due | expired):
            self._lacking_holders.discard(id_)
            self._next_check_at.pop(id_, None)
            if (image := images.get(id_)) is not None:
                decision = _update_or_remove_image(nodes, image, now, is_expired=id_ in expired)
                changes += decision.changes
                if decision.wake_at is not None:
                    self._next_check_at[id_] = decision.wake_at
                if any(
                    len(_usable_holders(snapshot, variant)) < _wanted_holder_count(snapshot, image)
                    for variant in image.variants
                ):
                    self._lacking_holders.add(id_)
        return changes


def can_hold_images(node: Node | None) -> bool:
    """Whether the node can keep images for the swarm: it is ready, is not drained, and its disk is not full."""
    return (
        node is not None
        and catalog.can_send_images(node)
        and node.spec.availability != AVAILABILITY_DRAIN
        and not any(problem.kind == DISK_FULL for problem in node.description.problems)
    )


def missing_holder_count(snapshot: Snapshot, image: Image, variant: ImageVariant) -> int:
    """How many more holders the variant needs. 0 if the image is expendable, or has neither a name nor a use.

    The wanted number of holders is capped at the number of nodes that can hold images, but it is at least one."""
    if image.expendable or not (image.used or image.names):
        return 0
    able = list(islice(filter(can_hold_images, snapshot.nodes), _wanted_holder_count(snapshot, image)))
    return max(0, max(1, len(able)) - len(_usable_holders(snapshot, variant)))


class _HolderChooser:
    """Finds new holders during one `ImageHolders.step`, and ranks the nodes at most once."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot

    @cached_property
    def _nodes_by_image_count(self) -> list[Node]:
        images = catalog.table(self.snapshot)
        return sorted(
            filter(can_hold_images, self.snapshot.nodes),
            key=lambda node: (images.count_stored_on_node(node.id), node.id),
        )

    def nodes_that_may_have_image(self, image: Image, without: Collection[str]) -> list[Node]:
        """Nodes that may have the image already: those with its tasks, and the managers, where users build and restore."""
        return self._first_nodes_able_to_hold(
            chain(self._nodes_running_image(image), self.snapshot.nodes.managers()), without
        )

    def choose_holder(self, image: Image, without: Collection[str], zones: Collection[str]) -> Node | None:
        """The best further holder of the image, or None. The nodes in `without` are excluded.

        Nodes outside `zones` come first, then nodes with tasks of the image, then nodes that hold few images."""
        ranked = self._nodes_by_image_count
        candidates = self._first_nodes_able_to_hold(self._nodes_running_image(image), without)
        candidates += self._first_nodes_able_to_hold(iter(ranked), without)
        best = min(candidates, key=lambda node: bool(zone_of(node)) and zone_of(node) in zones, default=None)
        for place, node in enumerate(ranked[: CANDIDATES + len(without)]):
            if node is best:
                ranked.append(ranked.pop(place))  # so that the next image of this step goes elsewhere
        return best

    def _nodes_running_image(self, image: Image) -> Iterator[Node]:
        revisions = catalog.revisions_of(self.snapshot, image)
        ids = {revision.id for revision in revisions}
        found = {
            task.node_id
            for service_id in {revision.service_id for revision in revisions}
            for task in self.snapshot.tasks.of_service(service_id)
            if task.revision_id in ids and task.status.state == TASK_STATE_RUNNING
        }
        return filter(None, map(self.snapshot.nodes.get, sorted(found)))

    @staticmethod
    def _first_nodes_able_to_hold(nodes: Iterator[Node], without: Collection[str]) -> list[Node]:
        fitting = (node for node in nodes if node.id not in without and can_hold_images(node))
        return list({node.id: node for node in islice(fitting, CANDIDATES)}.values())


def _update_or_remove_image(nodes: _HolderChooser, stored: Image, now: float, *, is_expired: bool) -> Decision:
    image = copy_of(stored)
    image.used = catalog.is_used(nodes.snapshot, image)
    for variant in image.variants:
        _set_holders(variant, list(_holders_updated_from_node_reports(nodes.snapshot, variant, now)))
    if not image.used and not any(holder.confirmed for variant in image.variants for holder in variant.holders):
        return Decision((Remove(kinds.IMAGE, image.id),))  # users removed the last copy, or its node
    expendable_at = _expendable_at(nodes.snapshot, image, was_needed=stored.used or stored.expendable)
    image.expendable = expendable_at is not None and expendable_at <= now
    if image.expendable and is_expired:
        image.expendable = False
        del image.names[:]
    if image.used or image.names:
        wakes = [_adjust_holders(nodes, image, variant, now) for variant in image.variants]
        wake_at = earliest([*wakes, garbage.expires_at(nodes.snapshot, image) if image.expendable else expendable_at])
    else:
        wake_at = seconds_of(image.meta.updated_at) + REMOVAL_DELAY
        if wake_at <= now and image == stored:
            return Decision((Remove(kinds.IMAGE, image.id),))
    return Decision((Update(image),)) if image != stored else Decision((), wake_at)


def _expendable_at(snapshot: Snapshot, image: Image, *, was_needed: bool) -> float | None:
    """The wall-clock time at which an image that a deployment has built becomes expendable.

    None if the image is used, is the base of a used image, has no name, or got a name from a user. Unless it `was_needed`
    before, it is kept for DEPLOY_TIMEOUT after it got its newest name, because the deployment may be about to use it."""
    is_deployed = bool(image.names) and all(name.HasField("last_build") for name in image.names)
    if not is_deployed or image.used or catalog.used_images_built_on(snapshot, image):
        return None
    return 0.0 if was_needed else max(seconds_of(name.published_at) for name in image.names) + DEPLOY_TIMEOUT


def _holders_updated_from_node_reports(snapshot: Snapshot, variant: ImageVariant, now: float) -> Iterator[ImageHolder]:
    """The variant's holders, updated from their nodes' reports, and without removed nodes.

    A holder that has lost the image becomes unconfirmed, so that it fetches the image again."""
    for holder in variant.holders:
        if (node := snapshot.nodes.get(holder.node_id)) is not None:
            reports = node.description.images
            report = next((r for r in reports if r.image_id == variant.image_id and r.since == holder.since), None)
            if report is None or report.present == holder.confirmed:
                yield holder
            elif report.present:
                yield ImageHolder(node_id=node.id, since=holder.since, confirmed=True)
            else:
                yield ImageHolder(node_id=node.id, since=timestamp(now))


def _adjust_holders(nodes: _HolderChooser, image: Image, variant: ImageVariant, now: float) -> float | None:
    """Adds and releases holders of the variant. Returns the wall-clock time of the next check, or None."""
    snapshot, wanted = nodes.snapshot, _wanted_holder_count(nodes.snapshot, image)
    usable = _usable_holders(snapshot, variant)[:wanted]
    if len(usable) == wanted:
        return _release_other_holders_if_safe(snapshot, variant, usable, now)
    if image.expendable:  # a full node must not pass it on
        _set_holders(variant, [each for each in variant.holders if each.confirmed])
    elif catalog.live_holders(snapshot, variant):
        return _add_holders(nodes, image, variant, wanted - len(usable), now)
    elif image.used:
        _add_likely_nodes_as_holders(nodes, image, variant, now)
    return None


def _release_other_holders_if_safe(
    snapshot: Snapshot, variant: ImageVariant, kept: Sequence[ImageHolder], now: float
) -> float | None:
    """Releases all holders but `kept`. If that is not safe yet, it returns the time at which it will be.

    It is not safe while one of the `kept` nodes has just come back, because it may still report that it lost the image."""
    settled_at = max(seconds_of(snapshot.nodes[each.node_id].status.since) for each in kept) + SETTLE_DELAY
    if len(variant.holders) > len(kept) and now < settled_at:
        return settled_at
    _set_holders(variant, kept)
    return None


def _add_likely_nodes_as_holders(nodes: _HolderChooser, image: Image, variant: ImageVariant, now: float) -> None:
    """Adds the nodes that may have a local copy as unconfirmed holders. This is for a variant that no holder can send."""
    for node in nodes.nodes_that_may_have_image(image, _holder_ids(variant)):
        if len(variant.holders) < MAX_HOLDERS:
            variant.holders.add(node_id=node.id, since=timestamp(now))


def _add_holders(nodes: _HolderChooser, image: Image, variant: ImageVariant, missing: int, now: float) -> float | None:
    """Adds unconfirmed holders until the number of nodes that are fetching the variant reaches `missing`.

    Returns the time at which the first fetch times out, or None if no node is fetching."""
    snapshot, usable = nodes.snapshot, _usable_holders(nodes.snapshot, variant)
    fetching = _fetching_holders(snapshot, variant, now)
    for _ in range(missing - len(fetching)):
        zones = {zone_of(snapshot.nodes[each.node_id]) for each in (*usable, *fetching)}
        if (best := nodes.choose_holder(image, _holder_ids(variant), zones)) is None:
            break
        stalled = [each for each in variant.holders if not each.confirmed and each not in fetching]
        if stalled and len(variant.holders) >= MAX_HOLDERS:
            variant.holders.remove(stalled[0])
        variant.holders.add(node_id=best.id, since=timestamp(now))
        fetching = _fetching_holders(snapshot, variant, now)
    return earliest(seconds_of(each.since) + FETCH_TIMEOUT for each in fetching)


def _fetching_holders(snapshot: Snapshot, variant: ImageVariant, now: float) -> list[ImageHolder]:
    """The unconfirmed holders that can keep the variant, and that have not exceeded FETCH_TIMEOUT."""
    waiting = (each for each in variant.holders if not each.confirmed and can_hold_images(snapshot.nodes[each.node_id]))
    return [each for each in waiting if now < seconds_of(each.since) + FETCH_TIMEOUT]


def _wanted_holder_count(snapshot: Snapshot, image: Image) -> int:
    return COPIES if image.used or catalog.used_images_built_on(snapshot, image) else 1


def _usable_holders(snapshot: Snapshot, variant: ImageVariant) -> list[ImageHolder]:
    """The holders that have confirmed their copy, and whose nodes can go on keeping it."""
    return [each for each in variant.holders if each.confirmed and can_hold_images(snapshot.nodes.get(each.node_id))]


def _holder_ids(variant: ImageVariant) -> set[str]:
    return {holder.node_id for holder in variant.holders}


def _set_holders(variant: ImageVariant, holders: Sequence[ImageHolder]) -> None:
    kept = ImageVariant(holders=holders)
    del variant.holders[:]
    variant.MergeFrom(kept)


def _image_digests_used_by(obj: object) -> list[str]:
    if isinstance(obj, Release):
        return [image.digest for image in obj.images]
    return [each.image_digest for each in image_users(obj.spec.task)] if isinstance(obj, ServiceRevision) else []


def _node_state_relevant_to_holding(obj: object) -> object:
    """The properties of a node that decide whether it can keep or send images. None for other objects."""
    if not isinstance(obj, Node):
        return None
    return can_hold_images(obj), catalog.can_send_images(obj), obj.role
