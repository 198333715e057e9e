"""Loads the images of an archive into the store. `saving` writes such archives.

A sandbox finds the parts of each image in the archive, and the missing layers are unpacked from there. All images share one
sync and one change of names.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import batched
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument
from swarm.concurrency.cancellation import run_shielded
from swarm.images.compression import DAMAGED
from swarm.specs.images.references import ImageReference
from swarm.specs.images.uploads import MAX_CONFIG_BYTES, parse_configuration

from agent.host.disk import disk_error, remove_tree, scratch
from agent.images import archives, confined
from agent.images.archives import Listed, Part
from agent.images.registry.sources import restricts_images
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, store_image
from agent.images.storage.layers import ImageRecord
from agent.images.storage.placing import Unpacked, place_images
from agent.images.storage.spans import Span
from agent.images.storage.unpacker import Unusual
from agent.images.storage.unpacking import unpack

STEP = 25  # images that share one change of the store's lists
type _Layer = tuple[str, Span]  # with its diff id


class _Arrival(NamedTuple):
    """The layers that the store lacks for one image."""

    unpacked: Unpacked
    files: Mapping[str, Path]  # by their diff ids


async def load(storage: Storage, archive: Path) -> list[str]:
    """Loads the images of an archive from `save`, docker or podman. Returns their names, or the ids of images without a
    name. Raises InvalidArgument."""
    async with scratch(storage.buildah.temporary) as directory:
        try:
            images, plain = await confined.list_images(archive, directory)
        except OSError as error:
            raise InvalidArgument(f"the archive {archive} cannot be read: {error.strerror}") from error
        async with storage.prune_lock.shared():
            if images is None:
                return await _load_oci(storage, plain)
            return await _load_listed(storage, plain, [Listed(*each) for each in images], directory)


async def _load_oci(storage: Storage, archive: Path) -> list[str]:
    layers = await storage.intact_layers()
    words = ["pull", *storage.buildah.policy_options(), f"oci-archive:{archive}"]
    printed = await storage.buildah.run(
        layers.driver, words, f"the archive {archive.name}", timeout=PULL_TIMEOUT, to_error=archives.unreadable
    )
    await storage.sync()
    return _shown(layers.by_id(printed.strip().rpartition("\n")[2]))


async def _load_listed(storage: Storage, archive: Path, images: Sequence[Listed], directory: Path) -> list[str]:
    """Stores the listed images of an archive, and returns their names.

    If it fails, the images that are stored by then still get their names."""
    if restricts_images(transport="docker-archive"):  # such archives have no signatures
        raise FailedPrecondition("this host's policy.json accepts no images from archives; pull them from a registry")
    names = [[_tag(storage, name) for name in image.names] for image in images]
    layers, ids = await storage.intact_layers(), list[str]()
    try:
        for batch in batched(images, STEP, strict=False):
            async with scratch(directory) as step:
                ids += await _store(storage, archive, batch, step)
    except (InternalError, *DAMAGED) as error:
        raise archives.damaged(error) from error
    except OSError as error:
        raise disk_error(error, directory, archives.damaged(error)) from error
    finally:
        await storage.sync()
        await storage.add_names({tag.pullable: id_ for id_, tags in zip(ids, names, strict=False) for tag in tags})
    return [name for id_, image in zip(ids, images, strict=True) for name in image.names or _shown(layers.by_id(id_))]


def _shown(record: ImageRecord | None) -> list[str]:
    return [] if record is None else list(record.visible_names or [f"sha256:{record.id}"])


def _tag(storage: Storage, name: str) -> ImageReference:
    if (tag := storage.reference(name)).digest:
        raise archives.damaged(f"the name {name} has a digest")
    return tag


async def _store(storage: Storage, archive: Path, images: Sequence[Listed], directory: Path) -> list[str]:
    """Stores these images of the archive, and returns their ids."""
    layers, taken = await storage.intact_layers(), set[tuple[str, ...]]()
    configs, arrivals = [], dict[bytes, _Arrival]()
    for number, image in enumerate(images):
        configs.append(config := await asyncio.to_thread(_read, _span(archive, image.config)))
        if config not in arrivals:
            diff_ids = parse_configuration(config).diff_ids
            if len(diff_ids) != len(image.layers):
                raise archives.damaged("the layers of an image do not match its configuration")
            above = range(len(layers.stored_chain(diff_ids)), len(diff_ids))
            positions = [at for at in above if diff_ids[: at + 1] not in taken]  # else an earlier image brings it
            missing = {at: (diff_ids[at], _span(archive, image.layers[at])) for at in positions}
            taken.update(diff_ids[: at + 1] for at in missing)
            arrivals[config] = await _taken_out(missing, directory / str(number), may_unpack=layers.driver == "overlay")
    await run_shielded(asyncio.to_thread(place_images, layers, {key: one.unpacked for key, one in arrivals.items()}))
    for config, (unpacked, files) in arrivals.items():  # buildah stores what is left
        parts = ImageParts(config, files, list(unpacked.values()), meets_policy=True)
        async with storage.image_lock(parts.id):
            await store_image(storage, parts)
    return [sha256(config).hexdigest() for config in configs]


def _span(archive: Path, part: Part) -> Span:
    if part is None:
        raise archives.damaged("a file of its list is missing")
    return Span(archive, *part)


def _read(config: Span) -> bytes:
    with config.opened() as stream:
        return stream.read(MAX_CONFIG_BYTES + 1)


async def _taken_out(missing: Mapping[int, _Layer], directory: Path, *, may_unpack: bool) -> _Arrival:
    """Unpacks an image's layers into the new `directory`. If one needs buildah, it writes the archives of all."""
    if may_unpack:
        with suppress(Unusual):
            unpacked = {}
            for position, (diff_id, span) in missing.items():
                found, unpacked[position] = await unpack(span, directory / str(position))
                _require_digest(found, diff_id)
            return _Arrival(unpacked, {})
        await remove_tree(directory)
    directory.mkdir(mode=0o700)
    for diff_id, span in dict(missing.values()).items():
        _require_digest(await span.write_to(directory / diff_id), diff_id)
    return _Arrival({}, {diff_id: directory / diff_id for diff_id, _ in missing.values()})


def _require_digest(found: str, diff_id: str) -> None:
    if found != diff_id:
        raise archives.damaged(f"its layer {diff_id[7:19]} does not match the digest")
