"""Finds the base images of a build in the store, and pulls those that are missing."""

from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager
from difflib import get_close_matches
from typing import Any, Protocol

from swarm.basics.errors import FailedPrecondition, NotFound, SwarmError, kind_named
from swarm.specs.images.references import ImageReference, pin_to_digest, split_reference
from swarm.specs.images.registries import PUBLIC_REGISTRY, registry_name
from swarm.v1.types_pb2 import LoginSpec

from agent.images.build import platforms
from agent.images.build.client import BuildClient
from agent.images.build.graph import BaseImage
from agent.images.build.keys import digest_of
from agent.images.build.progress import BuildReporter, StepReport
from agent.images.build.snapshots import BuildSnapshot
from agent.images.reference import image_id
from agent.images.registry.credentials import auth_of
from agent.images.storage import lookup
from agent.images.storage.directory import Storage
from agent.images.storage.layers import ImageRecord, Layers
from agent.images.teams.access import TeamAccess


class BaseStore(Protocol):
    """What builds need of the image store."""

    storage: Storage
    teams: TeamAccess

    def pull(self, reference: str, auth: str = "", *, team: str = "") -> AsyncIterator[str]: ...

    async def variants(self, reference: str, auth: str = "") -> list[tuple[str, dict[str, Any]]]: ...

    async def reserve(self, user: str, image_id: str) -> bool: ...

    async def remove_superseded(self) -> None: ...

    def holding(self) -> AbstractAsyncContextManager[None]: ...

    async def discard(self, container_id: str) -> None: ...


class BaseImages:
    """Resolves the images of one build, and reserves them for `user`.

    `pull` asks the registry also for stored images, except for those of `named` that were built here: they are the other
    services of a stack. `variants` remembers the ids of images for other platforms, which are stored without their tag.
    """

    def __init__(
        self,
        store: BaseStore,
        client: BuildClient,
        progress: BuildReporter,
        variants: dict[tuple[str, str, str], str],
        *,
        user: str,
        pull: bool,
        named: Collection[str],
        team: str,
    ) -> None:
        self._store = store
        self._client = client
        self._progress = progress
        self._variants = variants
        self._user = user
        self._pull = pull
        self._named = named
        self._team = team  # its id, in a member's build; that must neither get nor learn of the images of others
        self.ids: set[str] = set()  # of the images that were resolved

    async def resolve(self, image: BaseImage, stages: Collection[str]) -> BuildSnapshot:
        """Finds or pulls a base image, and reserves it for the build.

        `stages` are the names of stages that the user may have meant instead. Raises SwarmError."""
        layers, _ = await self._store.storage.open()
        with self._progress.step(f"[internal] load metadata for {image.reference}") as report:
            async with self._store.holding():
                record = self._stored(layers, image) or await self._pulled(layers, image, stages, report)
                if record is None or not await self._store.reserve(self._user, record.id):
                    raise NotFound(f"image {image.reference} was removed while the build started; build again")
            await (await self._store.storage.integrity()).require_genuine(record, image.reference)
        self.ids.add(f"sha256:{record.id}")
        document = layers.document(record.id)
        if not platforms.matches(image.platform, document):
            found = platforms.platform_of(document)
            self._progress.warn(f"the base image {image.reference} is for {found}, not for {image.platform}")
        if layers.driver == "overlay":
            directories = [layers.root / "overlay" / short for short in layers.lower_directories(record.layer)]
        else:
            directories = [layers.tree(record.layer)] if record.layer else []
        diff_ids = (document.get("rootfs") or {}).get("diff_ids") or ()
        identity = digest_of("image", diff_ids)
        return BuildSnapshot(identity, tuple(directories), document, len(diff_ids), inputs=identity)

    def _stored(self, layers: Layers, image: BaseImage) -> ImageRecord | None:
        try:
            record, name = lookup.by_id_or_name(layers, image.reference, self._store.storage.reference)
        except NotFound:
            if image.reference.startswith("sha256:") or len(image_id(image.reference)) == 64:
                raise
            record, name = None, self._store.storage.reference(image.reference)
        if name is None:
            return record
        if self._team:
            record = self._store.teams.find(layers, name, self._team)
        if record is None or not platforms.matches(image.platform, layers.document(record.id)):
            digest = self._variants.get((self._team, str(name), image.platform))
            record = layers.by_digest(digest) if digest else None
        if record is not None and self._pull and not name.digest:
            return record if image.reference in self._named and layers.details(record).built_here else None
        return record

    async def _pulled(
        self, layers: Layers, image: BaseImage, stages: Collection[str], report: StepReport
    ) -> ImageRecord | None:
        name = wanted = self._store.storage.reference(image.reference)
        login = await self._client.login(name.registry)
        auth = auth_of([_named(login, name.registry)] if login else [], name.registry)
        written = image.reference  # only a name without a registry can mean one of the swarm's own images
        try:
            if not platforms.matches(image.platform, platforms.fields_of(platforms.native())):
                digest = await self._variant(written, image.platform, auth)
                wanted, written = ImageReference(name.registry, name.path, "", digest), pin_to_digest(written, digest)
            async for line in self._store.pull(written, auth, team=self._team):
                await report.status(line)
        except SwarmError as error:
            advice = "" if self._team else _advice(layers, image, name, stages, error)
            raise kind_named(error.kind)(f"{error}{advice}") from error
        record = lookup.by_reference(layers, wanted)
        if record is not None and (wanted != name or not platforms.matches(image.platform, layers.document(record.id))):
            self._variants[self._team, str(name), image.platform] = f"sha256:{record.id}"
        return record

    async def _variant(self, name: str, platform: str, auth: str) -> str:
        """The digest of the image's variant for this platform.

        Pulling by the tag, or by the digest of the index, would take that name from the node's own variant."""
        variants = await self._store.variants(name, auth)
        digest = next((digest for digest, described in variants if platforms.matches(platform, described)), None)
        if digest is None:
            raise FailedPrecondition(f"image {name} has no variant for {platform}")
        return digest


def _named(login: LoginSpec, registry: str) -> LoginSpec:
    return LoginSpec(name=registry_name(registry), username=login.username, password=login.password)


def _advice(layers: Layers, image: BaseImage, name: ImageReference, stages: Collection[str], error: SwarmError) -> str:
    stored = lookup.by_reference(layers, name)
    if stored is not None and not platforms.matches(image.platform, document := layers.document(stored.id)):
        return f"; the image on this node is for {platforms.platform_of(document)}, not for {image.platform}"
    names = [each for record in layers.records() for each in record.visible_names]
    if stored is None and (meant := similar_name(image.reference, name.registry, stages, names)):
        return f"; did you mean {meant}?"
    if isinstance(error, NotFound) and name.registry != PUBLIC_REGISTRY and name.registry not in image.reference:
        return f"; an image of Docker Hub is called `{PUBLIC_REGISTRY}/library/NAME`"
    return ""


def similar_name(written: str, registry: str, stages: Collection[str], images: Collection[str]) -> str:
    """The stage or the stored image that `written`, which is in `registry`, resembles most, or "". `images` are full names."""
    tags = [name for name in images if "@" not in name]
    if written.startswith(f"{registry}/"):  # a long common start would make all names of that registry similar
        start = written[: written.rindex("/") + 1]
        rests = [name.removeprefix(start) for name in tags if name.startswith(start)]
        meant = similar_name(written.removeprefix(start), registry, (), rests)
        return meant and start + meant
    tags = [name.removeprefix(f"{registry}/").removeprefix("library/") for name in tags]
    if not split_reference(written).tag:
        tags = [*stages, *(name.removesuffix(":latest") for name in tags)]
    other_tags = [name for name in tags if name.startswith(f"{written}:")]
    return next((name for name in (*get_close_matches(written, tags, 2, 0.75), *other_tags) if name != written), "")
