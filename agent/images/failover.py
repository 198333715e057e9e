"""Fetches the images that this node would need after a failover of one of its copies, and reports those that it cannot get.

It fetches as a task would: with the service's logins and its team's rights. `keeping` protects the stored images.
"""

import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted, SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.specs.images.references import pin_to_digest
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import FailoverImages

from agent.images.interface import ImageStore

log = logging.getLogger(__name__)

MAX_ERROR = 300  # characters in a report
_BACKOFF = Backoff(first=2.0, maximum=300.0)  # registries limit the number of pulls


class _Need(NamedTuple):
    """An image of a service. With other logins or another team it is a new need, which is tried at once."""

    service_id: str
    name: str
    digest: str
    in_swarm: bool
    team_id: str
    logins: tuple[bytes, ...]  # serialized

    @property
    def reference(self) -> str:
        return pin_to_digest(self.name, self.digest)

    async def read_logins(self) -> Iterable[types.LoginSpec]:
        return [types.LoginSpec.FromString(each) for each in self.logins]


class FailoverFetcher:
    """`assigned` returns what the node's mirror asks for. `report` is called when `failures` has changed."""

    def __init__(
        self,
        images: ImageStore,
        assigned: Callable[[], Sequence[FailoverImages]],
        is_disk_full: Callable[[], bool],
        report: Callable[[], None],
        rng: random.Random,
    ) -> None:
        self.failures: list[types.FailedFetch] = []
        self._images, self._assigned, self._is_disk_full = images, assigned, is_disk_full
        self._report, self._rng = report, rng
        self._needs: set[_Need] = set()  # at the last check
        self._stored: set[_Need] = set()
        self._fetched: set[_Need] = set()  # being stored is not enough: its team may lack the right
        self._errors: dict[_Need, str] = {}
        self._checked = Pulse()

    def is_needed(self) -> bool:
        return bool(self._assigned())

    def has_changed(self) -> bool:
        """Whether the mirror asks for other images than at the last `check`."""
        return self._read_needs() != self._needs

    async def check(self) -> set[str]:
        """Returns the ids of the needed images that are stored, and lets `run` fetch the others. Raises SwarmError."""
        needs, ids = self._read_needs(), {}
        for need in sorted(needs):
            with suppress(NotFound, InvalidArgument):
                ids[need] = (await self._images.require(need.reference)).id
        self._needs, self._stored = needs, set(ids)
        self._fetched &= self._stored
        self._update_failures()
        self._checked.beat()
        return set(ids.values())

    async def run(self, on_arrival: Callable[[], None]) -> None:
        """Fetches one image at a time, so that tasks keep most of the node's bandwidth. Runs until it is cancelled."""
        while True:
            await self._checked.wait_until(self._missing)
            for delay in _BACKOFF.delays(self._rng):
                tried = self._missing()
                for need in sorted(tried):
                    if need in self._needs and await self._fetch(need):
                        on_arrival()
                if await self._checked.wait_until(partial(self._has_new, tried), delay) or not self._missing():
                    break

    def _read_needs(self) -> set[_Need]:
        return {
            _Need(
                service.id,
                image.name,
                image.digest,
                image.in_swarm,
                service.team_id,
                tuple(login.SerializeToString(deterministic=True) for login in service.logins),
            )
            for service in self._assigned()
            for image in service.images
        }

    def _missing(self) -> set[_Need]:
        return self._needs - self._fetched

    def _has_new(self, tried: set[_Need]) -> bool:
        return not self._missing() <= tried

    async def _fetch(self, need: _Need) -> bool:
        """Returns whether the image is stored now."""
        try:
            if need not in self._stored and self._is_disk_full():
                raise ResourceExhausted("its disk is full")
            await self._images.ensure(need.name, need.digest, need.read_logins, own=need.in_swarm, team=need.team_id)
        except (SwarmError, OSError) as error:
            raise_if_cancelled()
            log.warning("cannot fetch the image %s, which this node needs for a failover: %s", need.name, error)
            self._errors[need] = str(error)[:MAX_ERROR]
        else:
            self._fetched.add(need)
        self._update_failures()
        return need in self._fetched

    def _update_failures(self) -> None:
        self._errors = {need: self._errors[need] for need in sorted(self._missing() & self._errors.keys())}
        failures = [
            types.FailedFetch(service_id=need.service_id, name=need.name, digest=need.digest, error=error)
            for need, error in self._errors.items()
        ]
        if failures != self.failures:
            self.failures = failures
            self._report()
