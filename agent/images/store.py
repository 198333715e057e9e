"""The image store of a node.

buildah uploads images, and reads unusual ones. Everything else works without it, because starting buildah is slow.
`layers` reads the store's files, `rootfs` mounts the root filesystems of containers, `build` builds images, and `incoming`
pulls them.

Two rules always hold:

* Concurrent requests for the same image share one pull.
* The layers below a container's root filesystem are never removed.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    SwarmError,
)
from swarm.concurrency.cancellation import run_shielded
from swarm.identity.peers import TlsFiles
from swarm.specs.images.references import ImageReference
from swarm.v1 import system_pb2 as system
from swarm.v1.types_pb2 import LoginSpec

from agent.host import disk
from agent.host.layout import ContainerOwner
from agent.images.build.builder import Builder
from agent.images.changes import ChangedPath
from agent.images.container_files import ContainerFiles
from agent.images.incoming.puller import Puller
from agent.images.interface import (
    Image,
    ImageDetails,
    MayPrune,
    Pruned,
    Removed,
    ResolvedImage,
    RootSize,
    StoredImage,
)
from agent.images.outgoing import Outgoing
from agent.images.peers.peers import ImageOrigin, Peers
from agent.images.peers.progress import OnProgress, with_progress
from agent.images.pulls import OnStall, Pulls
from agent.images.registry.credentials import OwnLogins, auth_of, no_logins
from agent.images.registry.sources import restricts_images
from agent.images.registry_access import RegistryAccess
from agent.images.removal import Removal
from agent.images.signatures.finding import Signature
from agent.images.signatures.verifier import Verifier
from agent.images.storage import lookup, pruning
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image
from agent.images.storage.indexes import push_index
from agent.images.storage.layer_archives import configuration
from agent.images.storage.layers import ImageRecord, Layers
from agent.images.storage.usage import disk_usage
from agent.images.teams.access import TeamAccess


class BuildahImages:
    """An `ImageStore` for one state directory.

    `tls` is the node's certificate or the directory that contains it. The store presents it to the default registry.

    `default_registry` is HOST[:PORT], or "", or a function that returns one of these. `use_registry` changes it.

    Builds run in cgroups below `cgroup_parent`, and with `apparmor_profile` if it is not empty.
    """

    def __init__(
        self,
        state_dir: Path,
        run_dir: Path,
        tls: TlsFiles | Path,
        default_registry: str | Callable[[], str] = "",
        *,
        cgroup_parent: str = "/swarm",
        apparmor_profile: str = "",
        build_cache_bytes: int = 0,
    ) -> None:
        self._tls = tls if isinstance(tls, TlsFiles) else TlsFiles(tls)
        self.builder = Builder(
            self,
            state_dir,
            run_dir,
            cgroup_parent=cgroup_parent,
            apparmor_profile=apparmor_profile,
            cache_bytes=build_cache_bytes,
        )
        self.storage = Storage(state_dir, run_dir, self._tls, default_registry, self.builder.prepare)
        self._buildah = self.storage.buildah
        self.directory, self.logins, self.partial = self.storage.directory, self.storage.logins, self.storage.partial
        self.verifier = Verifier(state_dir, self._signatures, lambda: self.storage.reference("any").registry)
        self._files = ContainerFiles(self.storage, self.mount)
        self._removal = Removal(self.storage, self.builder)
        self._access = RegistryAccess(self.storage, self._tls)
        self._outgoing = Outgoing(self.storage, self._access, self.reserve, self.discard)
        self.peers = Peers(self.storage, self._tls)
        self.teams = TeamAccess(self.storage)
        self._puller = Puller(self.storage, self._access, self.teams)
        self._pulls_of = cache(lambda team: Pulls(partial(self._get_outside, team=team)))
        self._fetches = Pulls(lambda wanted, _auth, on_stall: self.peers.obtain(wanted, None, on_stall))
        self._in_use_lock = self.storage.in_use_lock

    def use_registry(self, name: str) -> None:
        self.storage.use_registry(name)

    # ------------------------------------------------------------------------------------------------- for containers

    async def ensure(
        self,
        reference: str,
        digest: str = "",
        logins: OwnLogins = no_logins,
        on_stall: OnStall = lambda _: None,
        *,
        own: bool = False,
        team: str = "",
        on_progress: OnProgress = lambda _: None,
    ) -> Image:
        """See `ImageStore`. Does not ask the registry if the image is stored here."""
        wanted = self.storage.reference(reference)
        wanted = wanted.with_digest(digest) if digest else wanted
        layers = await self.storage.intact_layers()
        record = self.teams.find(layers, wanted, team) if team and not own else lookup.by_reference(layers, wanted)
        if record is None:
            with self.peers.watching(wanted, on_progress):
                if own:
                    await self._fetches.join(wanted, "", on_stall)
                elif not digest and (named := await self.peers.own_image(reference, for_team=bool(team))):
                    await self._fetch_by_name(reference, named.digest, on_progress)
                else:
                    await self._pulls_of(team).join(wanted, auth_of(await logins(), wanted.registry), on_stall)
            record = lookup.by_reference(layers, wanted)
        if record is None:
            raise NotFound(f"image {wanted} was pulled, but is not in the store; another command may have removed it")
        await (await self.storage.integrity()).require_genuine(record, str(wanted))
        return layers.image(record, str(wanted), wanted.digest)

    async def require(self, reference: str) -> Image:
        """See `ImageStore`."""
        layers, _ = await self.storage.open()
        wanted = self.storage.reference(reference)
        if (record := lookup.by_reference(layers, wanted)) is None:
            raise NotFound(f"image {wanted} is not on this node; build or pull it first")
        return layers.image(record, str(wanted), wanted.digest)

    async def _fetch_by_name(self, reference: str, digest: str, on_progress: OnProgress) -> None:
        """Gets one of the swarm's own images, and gives it the tag."""
        wanted = self.storage.reference(reference)
        async with self.holding():
            image = await self.ensure(reference, digest, own=True, on_progress=on_progress)
            if not wanted.digest:
                await add_image(
                    self.storage, ImageParts(configuration((await self.storage.open())[0], image.id)), [wanted]
                )

    async def _get_outside(self, wanted: ImageReference, auth: str, on_stall: OnStall, *, team: str) -> None:
        """Gets an image of a registry, from there or from peers.

        Peers help only with a digest, because only managers decide what a tag means."""
        pull = partial(self._pull, wanted, auth, team=team)
        if not wanted.digest or wanted.registry == self._buildah.default_registry or restricts_images():
            await pull(on_stall)
            self.peers.sources["registry"] += 1
        else:
            origin = ImageOrigin(pull, partial(self._allows_peers, wanted, auth), bool(team), team if auth else "")
            async with self.teams.getting(wanted, auth, team) if team else nullcontext():
                await self.peers.obtain(wanted, origin, on_stall)

    async def _pull(self, wanted: ImageReference, auth: str, on_stall: OnStall, *, team: str) -> None:
        async for step in self._puller.steps(wanted, auth, team=team):
            if step.problem is not None:
                on_stall(step.problem)

    async def _allows_peers(self, wanted: ImageReference, auth: str) -> bool:
        """Whether this node may take the image from peers.

        It may not if this host blocks the registry, or if that refuses the credentials with which this node would pull."""
        try:
            (*_, source), find_login, _ = self._access.to(wanted, auth)
            login = await find_login(source.reference)
        except SwarmError:
            return False
        return not await self._access.registries.refuses(source, login)

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """See `ImageStore`."""
        await self.storage.intact_layers()
        async with self.storage.prune_lock.shared():
            yield

    async def mount(
        self,
        container_id: str,
        image: Image | None = None,
        *,
        owner: ContainerOwner = ContainerOwner.TASK,
        brief: bool = False,
    ) -> Path:
        """See `ImageStore`. Raises NotFound if the image was removed, and ResourceExhausted if the disk is full."""
        layers, filesystems = await self.storage.open()
        async with self._in_use_lock:
            image_id = image.id.removeprefix("sha256:") if image is not None else filesystems.image_of(container_id)
            record = layers.by_id(image_id)
            if record is None:
                name = image.reference if image is not None else image_id[:12]
                raise NotFound(f"image {name} is not on this node any more; it will be pulled again")
            layers.record_use(record.id)
            if owner is ContainerOwner.TASK:
                _note_use_by_service(layers, record)
            if image is None:
                return await filesystems.remount(container_id, record)
            return await filesystems.mount(container_id, record, owner=owner, brief=brief)

    async def reserve(self, user: str, image_id: str) -> bool:
        """Protects an image like that of a container, until `discard(user)`. Returns False if it is not stored."""
        layers, filesystems = await self.storage.open()
        async with self._in_use_lock:
            filesystems.reserved.setdefault(user, set()).add(image_id)
            layers.record_use(image_id)
            return layers.by_id(image_id) is not None

    async def unmount(self, container_id: str) -> None:
        """See `ImageStore`."""
        _, filesystems = await self.storage.open()
        await filesystems.unmount(container_id)

    async def discard(self, container_id: str) -> None:
        """See `ImageStore`."""
        layers, filesystems = await self.storage.open()
        for image in filesystems.images_used_by(container_id):
            layers.record_use(image)
        await filesystems.remove(container_id)
        await (await self.storage.integrity()).remove_dropped()
        for record in layers.kept():
            await self._removal.remove_kept(layers, filesystems, record)

    async def mounted(self) -> set[str]:
        _, filesystems = await self.storage.open()
        return filesystems.ids()

    async def image_of(self, container_id: str) -> ImageDetails:
        return await self._files.image_of(container_id)

    async def root_sizes(self, container_ids: Sequence[str]) -> dict[str, RootSize]:
        return await self._files.root_sizes(container_ids)

    async def changes(self, container_id: str) -> list[ChangedPath]:
        return await self._files.changes(container_id)

    def export(self, container_id: str, output: IO[bytes] | None = None) -> AsyncGenerator[bytes]:
        return self._files.export(container_id, output)

    async def commit(
        self,
        container_id: str,
        reference: str = "",
        *,
        configs: Sequence[Mapping[str, object]] = (),
        changes: Sequence[str] = (),
        author: str = "",
        message: str = "",
    ) -> str:
        return await self._files.commit(
            container_id, reference, configs=configs, changes=changes, author=author, message=message
        )

    async def resolve(self, reference: str, auth: str = "", *, with_config: bool = False) -> ResolvedImage:
        """See `ImageStore`. For an image with several platforms, the digest is that of the list of manifests."""
        wanted = self.storage.reference(reference)
        found = await self._access.ask(partial(self._access.registries.look_up, with_config=with_config), wanted, auth)
        return ResolvedImage(str(wanted), found.digest, found.platforms, found.config, found.variants)

    async def _signatures(self, reference: str, auth: str) -> tuple[str, list[Signature]]:
        return await self._access.ask(self._access.registries.signatures, self.storage.reference(reference), auth)

    async def variants(self, reference: str, auth: str = "") -> list[tuple[str, dict[str, Any]]]:
        """Asks the swarm, or else the registry, for the digest and the platform of each variant of an image."""
        wanted = self.storage.reference(reference)
        if (own := await self.peers.own_image(reference)) is not None:
            return [(id_, {"os": "linux", "architecture": architecture}) for architecture, id_ in own.image_ids.items()]
        return await self._access.registries.variants(*self._access.to(wanted, auth))

    async def check_login(self, login: LoginSpec) -> None:
        """See `ImageStore`."""
        await self._access.check_login(login)

    # ------------------------------------------------------------------------------------------------------- for users

    async def pull(self, reference: str, auth: str = "", *, team: str = "", verify: bool = False) -> AsyncIterator[str]:
        """Asks for the image even if it is stored here. The last line is the image's id, `sha256:…`.

        It repairs the stored layers that are known to be damaged. With `verify`, it reads all to find out."""
        wanted = self.storage.reference(reference)
        layers = await self.storage.intact_layers()
        integrity, earlier = await self.storage.integrity(), set(layers.complete() if verify else ())
        for may_repeat in (True, False):
            if own := await self.peers.own_image(reference, for_team=bool(team)):
                async with aclosing(with_progress(partial(self._fetch_by_name, reference, own.digest))) as lines:
                    async for line in lines:
                        yield line
                yield f"Got {wanted.familiar} from the swarm"
            elif team or not await self._puller.is_current(wanted, auth):
                async for step in self._puller.steps(wanted, auth, team=team):
                    if step.line or step.problem:
                        yield step.line or str(step.problem)
            record = lookup.by_reference(layers, wanted)
            if record is None:
                return
            before = [] if team else layers.records()  # a team must not learn the names of others
            if not may_repeat or await integrity.check_image(record, earlier):
                await integrity.require_genuine(record, str(wanted))
                layers.mark_deployed(record.id, [wanted.pullable], by_deployment=False)
                if wanted.digest:
                    layers.mark_pulled(record.id)
                yield f"sha256:{record.id}"
                return
            yield _damage_notice(wanted, layers, before)

    async def push(self, reference: str, auth: str = "") -> AsyncIterator[str]:
        """Pushes an image. The `Result` is its digest in the registry, `sha256:…`."""
        image = await self.require(reference)
        async with aclosing(self._outgoing.push(image.id.removeprefix("sha256:"), reference, auth)) as lines:
            async for line in lines:
                yield line

    async def manifest_size(self, reference: str, digest: str, auth: str = "") -> int:
        """See `ImageStore`."""
        wanted = self.storage.reference(reference).with_digest(digest)
        with suppress(FailedPrecondition):  # this host pulls nothing from there
            return await self._access.registries.manifest_size(*self._access.to(wanted, auth))
        return 0

    async def push_index(self, reference: str, digests: Sequence[str], auth: str = "") -> str:
        """See `ImageStore`."""
        return await push_index(self.storage, reference, digests, auth)

    async def images(self, *, nameless: bool = False) -> list[StoredImage]:
        """See `ImageStore`."""
        layers, filesystems = await self.storage.open()
        records = layers.records()
        users = (
            {} if all(record.names for record in records) else filesystems.image_users()
        )  # a file for each container
        # An image that has only hidden names was removed.
        wanted = [record for record in records if record.visible_names or (not record.names and users.get(record.id))]
        if not nameless:
            return layers.stored(wanted)
        others = [*pruning.nameless(records, layers.parents()), *await _nameless_results(layers, records)]
        wanted = list(dict.fromkeys([*wanted, *others]))
        stored, labels = zip(wanted, layers.stored(wanted), strict=True), layers.listed_labels(wanted)
        return [replace(image, labels=labels.get(record.id, {})) for record, image in stored]

    async def inspect(self, reference: str) -> ImageDetails:
        """See `ImageStore`."""
        layers, _ = await self.storage.open()
        return layers.details(lookup.by_text(layers, reference, self.storage.reference))

    async def tag(self, source: str, target: str) -> tuple[str, str]:
        """See `ImageStore`."""
        wanted = self.storage.reference(target)
        if wanted.digest:
            raise InvalidArgument(f"{target} names an image by its digest; a tag is NAME or NAME:TAG")
        layers, _ = await self.storage.open()
        async with self._in_use_lock:
            record = lookup.by_text(layers, source, self.storage.reference)
            await self.storage.add_names({wanted.pullable: record.id})
        return f"sha256:{record.id}", str(wanted)

    async def note_name(self, reference: str, at: float) -> None:
        await self.storage.note_name(reference, at)

    def named_at(self, reference: str, image_id: str) -> float:
        return self.storage.named_at(reference, image_id)

    def is_private(self, reference: str) -> bool:
        return self.storage.is_private(reference)

    async def remove(self, reference: str, *, force: bool) -> Removed:
        return await self._removal.remove(reference, force=force)

    async def remove_superseded(self) -> None:
        await self._removal.remove_superseded()

    async def prune(self, *, every: bool, allowed: MayPrune = lambda _created_at, _labels: True) -> Pruned:
        await self.partial.limit(0)
        return await self._removal.prune(every=every, allowed=allowed)

    async def remove_surplus(self, of_tasks: Collection[str], now: float) -> Pruned:
        return await self._removal.remove_surplus(of_tasks, now)

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned:
        await self.partial.limit(0)
        return await self._removal.evict(is_enough)

    def stamp(self) -> object:
        return self.storage.stamp()

    async def keep(
        self,
        *,
        used: Collection[str],
        published: Collection[str],
        expendable: Collection[str] = (),
        awaited: Collection[tuple[str, float]] = (),
    ) -> set[str]:
        """See `ImageStore`."""
        layers, filesystems = await self.storage.open()
        async with self._in_use_lock:  # a removal that has begun ends first
            before = self.storage.holds.used
            held = ([id_.removeprefix("sha256:") for id_ in ids] for ids in (used, published, expendable))
            await run_shielded(asyncio.to_thread(self.storage.holds.replace, *held))
            for record in filter(None, map(layers.by_id, self.storage.holds.used - before)):
                _note_use_by_service(layers, record)
            for image_id, built_at in awaited:
                self.storage.holds.await_deployment(image_id.removeprefix("sha256:"), built_at)
        for record in filter(None, map(layers.by_id, before - self.storage.holds.used)):
            if record.names and not record.visible_names:  # it was removed while the swarm needed it
                await self._removal.remove_kept(layers, filesystems, record)
        integrity = await self.storage.integrity()
        await integrity.recover()
        await integrity.check_held(self.storage.holds.published)
        present = {f"sha256:{record.id}" for record in layers.records()}.intersection(published)
        await integrity.sync()  # one may have just arrived
        return present

    async def disk_usage(self) -> list[system.DiskUsage]:
        """See `ImageStore`."""
        layers, filesystems = await self.storage.open()
        cache = await self.builder.records()
        results = {record.id for record in await _nameless_results(layers, layers.records())}
        users, held = filesystems.image_users(), self.storage.holds.used | self.storage.holds.awaited
        return disk_usage(layers.records(), layers.sizes(), users, cache, results, held=held)

    async def pull_plugin(self, reference: str, digest: str, changes: list[str]) -> str:
        """See `ImageStore`. Docker gives a plugin's layer a wrong diff id, so newer versions of buildah cannot pull it."""
        from agent.images.root_archives import import_root  # most hosts never parse a Dockerfile

        wanted = self.storage.reference(reference).with_digest(digest)
        with self.storage.scratch() as scratch:
            download = partial(self._access.registries.download_plugin, scratch)
            archives = await disk.within_room(scratch, self._access.ask(download, wanted, ""))
            return await import_root(self.storage, archives, "", changes)

    async def import_archive(self, archive: Path, reference: str, changes: list[str], comment: str = "") -> str:
        from agent.images.root_archives import import_root  # most hosts never parse a Dockerfile

        return await import_root(self.storage, [archive], reference, changes, comment)

    async def load(self, archive: Path) -> list[str]:
        """See `loading.load`."""
        from agent.images import loading  # costs 1 MB, and most hosts never load an archive

        return await loading.load(self.storage, archive)

    async def missing_layers(self, diff_ids: Sequence[str]) -> list[str]:
        """See `ImageStore`."""
        layers = await self.storage.intact_layers()
        stored = layers.sizes_by_digest()
        return [diff_id for diff_id in dict.fromkeys(diff_ids) if diff_id not in stored]

    async def add(self, config: bytes, archives: Mapping[str, Path]) -> str:
        """See `ImageStore`."""
        async with self.storage.prune_lock.shared():
            image_id = await add_image(self.storage, ImageParts(config, archives))
            layers, _ = await self.storage.open()
            layers.mark_deployed(image_id.removeprefix("sha256:"), (), by_deployment=True)
            layers.record_use(image_id.removeprefix("sha256:"))
            return image_id

    def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        return self._outgoing.save(references)


def _note_use_by_service(layers: Layers, record: ImageRecord) -> None:
    """Lets the clean-up remove an image that was pulled by its digest, once no service needs it here."""
    if any("@" in name for name in record.names) and not layers.is_deployed(record.id):
        layers.mark_deployed(record.id, (), by_deployment=True)


def _damage_notice(wanted: ImageReference, layers: Layers, before: Collection[ImageRecord]) -> str:
    """Names the other tags that went with the damaged layers, because the pull does not bring them back."""
    names = {name for record in before if layers.by_id(record.id) is None for name in record.visible_names}
    lost = ", ".join(sorted(name for name in names - {wanted.pullable} if "@" not in name))
    notice = f"The stored files of {wanted.familiar} were damaged; getting them again"
    if lost:
        notice += f". These images shared them and were removed, so pull, tag or build them again: {lost}"
    return notice


async def _nameless_results(layers: Layers, records: Sequence[ImageRecord]) -> list[ImageRecord]:
    return await asyncio.to_thread(lambda: [one for one in records if not one.names and layers.is_build_result(one)])
