"""Decides where each node gets an image: from which peer, from the registry, or not yet. Pure; the time is passed in.

Here, a *holder* is any node that has the image. Each transfer adds one, so their number grows exponentially. While no holder is
known, a few nodes download the image from its registry and the others wait.

Nothing here is stored. Nodes repeat their whole state in each request, so a new leader learns it within one *period*,
the time between two requests. A pull from the registry or a transfer from a holder is forgotten if its node stays silent.

Workers may send false reports. So a node can take only one of an image's MAX_PULLS concurrent pulls, and at most
MAX_UPLOADS_TO_ONE of a holder's uploads. If a node reports that a holder has failed, only that node stops using the holder.
The other nodes merely prefer holders with fewer such reports.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.v1.image_peers_pb2 import LocateImageRequest as Request

MAX_PULLS = 3  # nodes that download one image from its registry at the same time
MAX_UPLOADS = 3  # of one holder, for all images together
MAX_UPLOADS_TO_ONE = 2  # of one holder to one node
MAX_COMPLAINTS = 3  # a holder that failed this many nodes is only a last resort
MAX_FAILED_PEERS = 5  # then a node prefers the registry
STALL_TIMEOUT = 10.0  # seconds after which another node replaces one whose registry does not answer
OVERDUE = 60.0  # seconds after which one more node may pull, and another one whenever this time has doubled
SILENT_PERIODS = 3  # after which a node's pull or transfer is forgotten
SETTLING_PERIODS = 1.5  # in which all nodes report to a new leader
RETENTION = 600.0  # seconds for which the holders of an image are remembered after the last request
PERIOD = 2.0  # seconds between two requests of a node, at least
REQUESTS_PER_SECOND = 200  # of all nodes together; larger swarms get a longer period


class ImageKey(NamedTuple):
    digest: str
    architecture: str


class SourceAdvice(NamedTuple):
    """Where a node should get an image next. If all fields are empty, it continues its current download, or else waits."""

    peer_id: str = ""
    pull: bool = False
    needs_holders: bool = False  # the registry does not help, and the node has tried all known holders
    exhausted: bool = False  # also, no pull is running that it could wait for


@dataclass
class _RegistryPull:
    since: float
    until: float
    stalled_since: float = math.inf


@dataclass
class _ImageDistribution:
    asked_at: float
    holders: dict[str, set[str]] = field(default_factory=dict)  # → the nodes that report it as failed; newest last
    pulls: dict[str, _RegistryPull] = field(default_factory=dict)
    peers: dict[str, str] = field(default_factory=dict)  # receiver → the holder that sends to it
    askers: set[str] = field(default_factory=set)


def request_period_for(nodes: int) -> float:
    return max(PERIOD, nodes / REQUESTS_PER_SECOND)


class Tracker:
    """Knows which nodes have or fetch each image, and advises them on sources.

    `can_send` says whether the node with this id is ready and can send images. `began` is when this manager became the
    leader."""

    def __init__(self, can_send: Callable[[str], bool], began: float = -math.inf) -> None:
        self._began = began
        self._can_send = can_send
        self._images: dict[ImageKey, _ImageDistribution] = {}
        self._uploads: dict[str, dict[tuple[str, ImageKey], float]] = {}  # holder → (receiver, image) → until when

    def is_tracking(self, key: ImageKey) -> bool:
        return key in self._images

    def add_holders(self, key: ImageKey, node_ids: Iterable[str], now: float) -> None:
        holders = self._touch_distribution(key, now).holders
        for node_id in node_ids:
            holders.setdefault(node_id, set())

    def forget_unused(self, now: float) -> None:
        for key in [key for key, image in self._images.items() if image.asked_at + RETENTION < now]:
            for receiver in list(self._images[key].peers):
                self._end_transfer(key, receiver)
            del self._images[key]

    def advise(
        self, key: ImageKey, node_id: str, request: Request, now: float, *, period: float, own: bool
    ) -> SourceAdvice:
        """Records the node's state, and returns where it should get the image next.

        `own` is set for images that only the swarm's nodes store, and no registry."""
        image, until = self._touch_distribution(key, now), now + SILENT_PERIODS * period
        self._record_node_state(key, node_id, request, now, until)
        if request.outcome or request.peer_id:
            return SourceAdvice()
        pull = image.pulls.get(node_id)
        if pull is not None and request.pull == Request.PULL_RUNNING and now < pull.since + OVERDUE:
            return SourceAdvice()
        last_resort = own or request.pull != Request.PULL_UNSPECIFIED
        excluded = {node_id, *request.failed_peers}
        untried = [holder for holder in reversed(image.holders) if holder not in excluded and self._can_send(holder)]
        holders = [holder for holder in untried if len(image.holders[holder]) < MAX_COMPLAINTS]
        if last_resort and not holders:
            holders = untried
        active = [each for each in image.pulls.values() if now < min(each.until, each.stalled_since + STALL_TIMEOUT)]
        # A node that waited under the previous leader waits on, until the others have reported to this one.
        settled = not request.repeated or now >= self._began + SETTLING_PERIODS * period
        may_pull = not last_resort and settled and len(active) < _max_concurrent_pulls(active, now)
        if may_pull and (not holders or len(request.failed_peers) >= MAX_FAILED_PEERS):
            image.pulls[node_id] = _RegistryPull(now, until)
            return SourceAdvice(pull=True)
        if holders:
            peer_id = self._best_holder_with_free_upload(image, holders, node_id, now)
            if peer_id:
                self._begin_transfer(key, node_id, peer_id, until)
            return SourceAdvice(peer_id=peer_id)
        return SourceAdvice(
            needs_holders=last_resort, exhausted=last_resort and settled and pull is None and not active
        )

    def _touch_distribution(self, key: ImageKey, now: float) -> _ImageDistribution:
        image = self._images.setdefault(key, _ImageDistribution(now))
        image.asked_at = now
        return image

    def _record_node_state(self, key: ImageKey, node_id: str, request: Request, now: float, until: float) -> None:
        image = self._images[key]
        self._end_transfer(key, node_id)
        if request.outcome == Request.OUTCOME_STORED:
            image.holders.setdefault(node_id, set())
        else:
            image.holders.pop(node_id, None)
        for holder in request.failed_peers:
            if len(failed := image.holders.get(holder, set())) < MAX_COMPLAINTS:
                failed.add(node_id)
        if request.peer_id and not request.outcome and self._can_send(request.peer_id):
            if node_id not in image.askers:  # the previous leader named this holder; a false report adds at most one
                image.holders.setdefault(request.peer_id, set())
            if not request.unpacking:
                self._begin_transfer(key, node_id, request.peer_id, until)
        image.askers.add(node_id)
        if request.outcome or request.pull not in (Request.PULL_RUNNING, Request.PULL_STALLED):
            image.pulls.pop(node_id, None)
            return
        pull = image.pulls.setdefault(node_id, _RegistryPull(now, until))
        pull.until = until
        pull.stalled_since = min(pull.stalled_since, now) if request.pull == Request.PULL_STALLED else math.inf

    def _best_holder_with_free_upload(
        self, image: _ImageDistribution, holders: Iterable[str], receiver: str, now: float
    ) -> str:
        """The holder that the fewest nodes report as failed, and then the one with the fewest uploads.

        Empty if none can take another upload."""
        best, best_rank = "", (math.inf, math.inf)
        for holder in holders:
            receivers = [each for (each, _), until in self._uploads.get(holder, {}).items() if now < until]
            rank = (len(image.holders[holder]), len(receivers))
            if len(receivers) < MAX_UPLOADS and receivers.count(receiver) < MAX_UPLOADS_TO_ONE and rank < best_rank:
                best, best_rank = holder, rank
                if rank == (0, 0):
                    break
        return best

    def _begin_transfer(self, key: ImageKey, receiver: str, holder: str, until: float) -> None:
        self._images[key].peers[receiver] = holder
        self._uploads.setdefault(holder, {})[receiver, key] = until

    def _end_transfer(self, key: ImageKey, receiver: str) -> None:
        if holder := self._images[key].peers.pop(receiver, ""):
            del self._uploads[holder][receiver, key]
            if not self._uploads[holder]:
                del self._uploads[holder]


def _max_concurrent_pulls(active: Iterable[_RegistryPull], now: float) -> int:
    """How many pulls may run at once.

    A pull can hang without its node noticing, so the limit grows with the oldest pull's age."""
    age = now - min((pull.since for pull in active), default=now)
    return MAX_PULLS + int(age / OVERDUE).bit_length()
