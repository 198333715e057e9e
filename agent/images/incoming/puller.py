"""Chooses who pulls an image, and with which credentials.

Our own client pulls, unless the host has settings (`needs_buildah`) or the image has a format (`UnknownFormat`) that only
buildah reads. No failure of one hands the pull to the other.

buildah never pulls for a team. It would take any stored layer whose digest a manifest lists, and a member may run the
registry that writes the manifest.
"""

import asyncio
import os
import random
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial

from swarm.basics.errors import DeadlineExceeded, PermissionDenied
from swarm.concurrency.retry import Backoff, retry
from swarm.images.documents import digest_of
from swarm.specs.images.platforms import also_runs
from swarm.specs.images.references import ImageReference

from agent.host.disk import scratch
from agent.images.messages import NoVariant, UnknownFormat
from agent.images.peers.documents import leads_to
from agent.images.peers.progress import with_progress
from agent.images.pulls import ANSWERED, PullStep, steps_of, unreachable, uses_proxy_or_mirror, watched
from agent.images.registry.sources import restricts_images
from agent.images.registry_access import RegistryAccess
from agent.images.storage.buildah import PULL_TIMEOUT, RETRY_OPTIONS
from agent.images.storage.directory import Storage
from agent.images.storage.layer_archives import documents
from agent.images.teams.access import TeamAccess

_RETRIES = Backoff(first=0.5, attempts=3)  # few and quick, because callers retry as well

type OnStep = Callable[[PullStep], None]


class Puller:
    """A part of `BuildahImages`."""

    def __init__(self, storage: Storage, access: RegistryAccess, teams: TeamAccess) -> None:
        self._storage, self._buildah, self._access, self._teams = storage, storage.buildah, access, teams
        self._processes = asyncio.Semaphore(os.process_cpu_count() or 1)

    async def is_current(self, wanted: ImageReference, auth: str) -> bool:
        """Whether the registry has just confirmed the image that has this name here. Only a pull applies a policy."""
        layers, _ = await self._storage.open()
        if layers.by_name(wanted.pullable) is None or self._access.needs_buildah():
            return False
        digest = await self._access.registries.current_digest(*self._access.to(wanted, auth))
        record = layers.by_name(wanted.pullable)
        return record is not None and leads_to(
            digest, record.id, documents(layers, record).values(), os.uname().machine
        )

    def steps(self, wanted: ImageReference, auth: str, *, team: str) -> AsyncGenerator[PullStep]:
        """Pulls an image, and yields its progress. If the registry refuses the login, it tries the host's."""

        async def pull(on_step: OnStep) -> None:
            try:
                await self._pull(wanted, auth, team, on_step)
            except PermissionDenied:
                if not (other := await self._storage.logins.fallback(wanted.registry, auth, wanted.path)):
                    raise
                await self._pull(wanted, other, team, on_step)

        return watched(with_progress(pull), wanted, partial(self._unreachable, wanted))

    async def _pull(self, wanted: ImageReference, auth: str, team: str, on_step: OnStep) -> None:
        if team:
            try:
                async with asyncio.timeout(PULL_TIMEOUT):
                    return await self._with_client(wanted, auth, team, on_step)
            except TimeoutError:
                raise DeadlineExceeded(f"image {wanted} did not arrive within {PULL_TIMEOUT:g} s") from None
        if not self._access.needs_buildah():
            with suppress(UnknownFormat):
                return await self._with_client(wanted, auth, team, on_step)
        try:
            return await self._with_buildah(wanted, auth, [], on_step)
        except NoVariant:
            if not (architecture := also_runs(os.uname().machine)):
                raise
            return await self._with_buildah(wanted, auth, ["--arch", architecture], on_step)

    async def _with_client(self, wanted: ImageReference, auth: str, team: str, on_step: OnStep) -> None:
        from agent.images.incoming.download import ImageDownload  # loads tarfile and zstd

        on_step(PullStep(f"Trying to pull {wanted.pullable}..."))
        access = self._access.to(wanted, auth)
        async with AsyncExitStack() as stack:
            client, manifest = await retry(
                lambda: stack.enter_async_context(self._access.registries.pulling(*access)),
                backoff=_RETRIES,
                rng=random.Random(),
                report=lambda error: on_step(PullStep.retrying(error)),
            )
            on_step(ANSWERED)
            client.allows_plain_blobs = not team  # a member's registry must not send this node to its neighbours
            if team:
                await stack.enter_async_context(self._teams.getting(wanted, auth, team))
                await self._apply_policy(wanted.with_digest(digest_of(manifest)), auth)
            await ImageDownload(self._storage, wanted, client, bool(team), self._processes, on_step).run(manifest)

    async def _apply_policy(self, pinned: ImageReference, auth: str) -> None:
        """Raises if the host's policy.json refuses the image.

        Only a pull by buildah applies that file, so it pulls into an empty store, which is thrown away."""
        if not restricts_images():
            return
        layers, _ = await self._storage.open()
        buildah, logins = self._buildah, await self._storage.logins.file(pinned.registry, auth)
        async with scratch(buildah.temporary) as directory:
            with buildah.auth_file(logins) as credentials:
                words = ["pull", *buildah.registry_options(pinned), *credentials, pinned.pullable]
                await buildah.with_store(directory).run(layers.driver, words, f"image {pinned}", timeout=PULL_TIMEOUT)

    async def _with_buildah(self, wanted: ImageReference, auth: str, options: list[str], on_step: OnStep) -> None:
        with self._buildah.auth_file(await self._storage.logins.file(wanted.registry, auth)) as credentials:
            words = ["pull", "--policy", "always", *RETRY_OPTIONS, *self._buildah.policy_options(), *options]
            words += [*self._buildah.registry_options(wanted), *credentials, wanted.pullable]
            output = self._storage.stream(words, f"image {wanted}", PULL_TIMEOUT)
            async with aclosing(steps_of(output, wanted)) as steps:
                async for step in steps:
                    on_step(step)
        await self._storage.sync()

    async def _unreachable(self, wanted: ImageReference) -> str:
        if uses_proxy_or_mirror(wanted, self._buildah.host_registries()):
            return ""
        return await unreachable(wanted.registry)
