"""The leader's loop that follows the tags of images. `orchestrator.core.images.tags` has its decisions.

It polls when the interval has passed, when the source was changed, and after each release of the stack. A new digest
becomes an ordinary request for the stack as it is now. Each image gets a request of its own, so a failure names one digest.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from functools import partial

from swarm.audit.calls import acting_for
from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError
from swarm.basics.ids import IdSource
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.supervision import Supervisor
from swarm.specs.images.references import registry_of
from swarm.v1.audit_pb2 import Actor
from swarm.v1.control_pb2 import DeployStackRequest, UpdateServiceRequest
from swarm.v1.sources_pb2 import FollowedImage, Source
from swarm.v1.stacks_pb2 import RehearsalSpec, Release, StackRequest
from swarm.v1.types_pb2 import LoginSpec, Service

from orchestrator.api.credentials import own_auth
from orchestrator.api.stacks.calls import StackCalls
from orchestrator.core.images import tags
from orchestrator.core.images.catalog import default_registry
from orchestrator.core.queries.requests import open_rehearsals
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds, merge_changes
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.teams.sources import IMAGES_PREFIX, team_of_source
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.contents import capture_stack, service_named
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.states import is_waiting_to_be_submitted
from orchestrator.stacks.states import is_finished
from orchestrator.validation.sources import DEFAULT_IMAGE_INTERVAL

POLL_TIMEOUT = 20.0  # seconds for one image
MAX_POLLS = 8  # at once

# The source with the result of a poll; None if it was changed or has to wait.
type Noted = Callable[[Snapshot], Source | None]


class ImageUpdates(StackCalls):
    """A part of `ControlService`."""

    async def follow_images(self, supervisor: Supervisor) -> None:
        """Polls the registries for the images that sources follow, until cancelled."""
        slots = asyncio.Semaphore(MAX_POLLS)

        def jobs(snapshot: Snapshot) -> Iterator[ObjectJob]:
            for source in snapshot.table(kinds.SOURCE):
                if _may_follow(snapshot, source):
                    name = source.spec.name
                    seen = (
                        source.id,
                        source.spec,
                        _last_release(snapshot, source).number,
                        open_rehearsals(snapshot, name),
                        [each.id for each in snapshot.releases.rehearsals_of(name)],  # one may fail before we look
                    )
                    yield ObjectJob(f"images of {name}", partial(self._poll_and_sleep, source, slots), seen)

        await run_jobs(self.store, (kinds.SOURCE, kinds.RELEASE, kinds.CLUSTER), jobs, supervisor)

    async def _poll_and_sleep(self, source: Source, slots: asyncio.Semaphore) -> None:
        await self._follow_tags(source, slots)
        await asyncio.sleep(seconds_of(source.spec.images.interval) or DEFAULT_IMAGE_INTERVAL)

    async def _follow_tags(self, source: Source, slots: asyncio.Semaphore) -> None:
        images = tags.services_by_followed_tag(self.store.snapshot(), source.spec)
        digests = await asyncio.gather(*(self._digest_of(services[0], slots) for services in images.values()))
        polled, refusals = dict(zip(images, digests, strict=True)), dict[str, str]()

        def noted(snapshot: Snapshot) -> Source | None:
            stored = snapshot.table(kinds.SOURCE).get(source.id)
            if stored is None or stored.spec != source.spec or not _may_follow(snapshot, stored):
                return None
            request_of = RequestLedger(snapshot, source.spec.name).get
            tags.record_tag_poll(snapshot, changed := copy_of(stored), request_of, polled, self.clock.wall())
            for image in changed.status.images:
                if image.name in refusals:
                    image.state, image.error = FollowedImage.REFUSED, refusals[image.name][: tags.MAX_ERROR]
            return changed

        def changes(snapshot: Snapshot) -> list[Change]:
            changed = noted(snapshot)
            return [Update(changed)] if changed and changed != snapshot.table(kinds.SOURCE).get(source.id) else []

        found = (noted(self.store.snapshot()) or Source()).status.images
        is_held = any(image.state == FollowedImage.RELEASING for image in found)  # another request would supersede it
        is_held |= _has_other_request(self.store.snapshot(), source.spec.name)
        for image in found:
            if source.spec.images.release and image.state == FollowedImage.AVAILABLE and not is_held:
                try:
                    await self._release_image(source, image, noted)
                except SwarmError as error:
                    refusals[image.name] = str(error)
                else:
                    return
        await self.transactions.update(changes)

    async def _digest_of(self, service: Service, slots: asyncio.Semaphore) -> str | SwarmError:
        snapshot, image = self.store.snapshot(), service.spec.task.container.image
        auth = own_auth(snapshot, service.id, LoginSpec(), registry_of(image, default_registry(snapshot)))
        try:
            async with slots, asyncio.timeout(POLL_TIMEOUT):
                found, running = await self.resolve(image, auth), service.spec.task.container.image_digest
                if found.digest != running and len(found.variants) > 1:
                    with suppress(SwarmError):  # the registry may have dropped the old index
                        old = await self.resolve(f"{image}@{running}", auth)
                        if tags.is_same_for_node_architectures(snapshot, old.variants, found.variants):
                            return running
                return found.digest or FailedPrecondition("the registry names no digest")
        except TimeoutError:
            return DeadlineExceeded(f"no answer in {POLL_TIMEOUT:g} s")
        except SwarmError as error:
            return error

    async def _release_image(self, source: Source, image: FollowedImage, noted: Noted) -> None:
        """Stores the release together with the source that names it. Raises SwarmError."""
        snapshot, name = self.store.snapshot(), source.spec.name
        team, before = team_of_source(snapshot, source), capture_stack(snapshot, name)
        stack, warnings = deepcopy(before), list[str]()
        chosen = {service.spec.name for service in tags.services_by_followed_tag(snapshot, source.spec)[image.name]}
        for spec in stack.services:
            if spec.name not in chosen:
                continue
            spec.task.container.image_digest = image.digest
            request = UpdateServiceRequest(spec=spec)
            warnings += await self._pin(request, service_named(snapshot, spec.name), has_digest=True)
            spec.CopyFrom(request.spec)
        actor = Actor(user=IMAGES_PREFIX + name, role="user" if team else "admin")
        options = ReleaseOptions(
            commit=_last_release(snapshot, source).commit,
            request=image.request,
            warnings=list(dict.fromkeys(warnings)),
            team=team.name if team else "",
            actor=actor,
        )

        def decide(current: Snapshot, *, now: float, ids: IdSource) -> beginning.SubmittedRelease:
            changed = noted(current)
            is_same = capture_stack(current, name) == before and not _has_other_request(current, name)
            if changed is None or not is_same or team_of_source(current, changed) != team:
                raise FailedPrecondition("the stack was changed meanwhile; the next poll tries again")
            beginning.check_stack_size(current, stack)
            asked = DeployStackRequest(name=name, rehearse=RehearsalSpec() if source.spec.rehearse else None)
            made = deploying.deploy(
                current, stack, options, now, request=asked, ids=ids, trigger=StackRequest.TRIGGER_IMAGE
            )
            for each in changed.status.images:
                if each.name == image.name:
                    each.state = FollowedImage.RELEASING
                    if made.release.HasField("rehearsal"):
                        each.request = made.release.request
                    else:
                        each.release = made.release.number
            # The leader's loops derive the source's deployments again, if the request has changed them.
            return made._replace(commits=[*made.commits[:-1], merge_changes([*made.commits[-1], Update(changed)])])

        with acting_for(actor):
            await run_shielded(self._submit(self.ids(), decide))  # its own writes end this job


def _may_follow(snapshot: Snapshot, source: Source) -> bool:
    if not source.spec.HasField("images") or source.spec.paused or is_on_standby(snapshot.cluster):
        return False
    name = source.spec.name
    return all(map(is_finished, (*snapshot.releases.named(name), *open_rehearsals(snapshot, name))))


def _has_other_request(snapshot: Snapshot, name: str) -> bool:
    """Whether a push or deployment is on its way, which an image update must not overtake. `status` names the wait."""
    ledger = RequestLedger(snapshot, name)
    held = (ledger.get(each.request) for each in open_rehearsals(snapshot, name))
    return is_waiting_to_be_submitted(ledger.newest_push) or any(
        each.trigger != StackRequest.TRIGGER_IMAGE for each in held
    )


def _last_release(snapshot: Snapshot, source: Source) -> Release:
    return next(reversed(snapshot.releases.of_stack(source.spec.name)), Release())
