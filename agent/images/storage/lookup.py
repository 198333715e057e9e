"""Finds stored images by what users write: a name, a digest, an id or an id prefix.

`parse` turns a name into a full reference; it knows the default registry.
"""

import re
from collections.abc import Callable, Sequence

from swarm.basics.errors import InUse, NotFound
from swarm.specs.images.references import ImageReference, repository_of, split_reference

from agent.images.reference import image_id, normal_name
from agent.images.storage.layers import ID_LENGTH, ImageRecord, Layers

_SHORT_ID = re.compile(r"(?:sha256:)?([0-9a-f]{3,11})")  # two digits would make `db` an id

type Parse = Callable[[str], ImageReference]


def by_reference(layers: Layers, wanted: ImageReference) -> ImageRecord | None:
    """Returns the image with this digest, or else with this name."""
    if wanted.digest:
        return layers.by_digest(wanted.digest)
    return layers.by_name(wanted.pullable)


def in_repository(layers: Layers, repository: str, digest: str) -> ImageRecord | None:
    return next((each for each in layers.records() if each.has_digest(digest) and each.is_of(repository)), None)


def by_text(layers: Layers, text: str, parse: Parse) -> ImageRecord:
    """Finds an image by its id, a unique id prefix, or a name. Raises NotFound."""
    return by_id_or_name(layers, text, parse)[0]


def names_to_remove(layers: Layers, text: str, parse: Parse, *, force: bool) -> tuple[ImageRecord, list[str]]:
    """Returns the image and those of its names that `image rm TEXT` removes. Raises NotFound or InUse."""
    record, wanted = by_id_or_name(layers, text, parse)
    if wanted is None:
        return record, _all_of(record.visible_names, text, force)
    related = [name for name in record.visible_names if repository_of(name) == repository_of(wanted.name)]
    names = _spellings(wanted.pullable, record.names)
    if not names:
        # The user named the image by its digest, but it is stored under other names. Choose among those of the same
        # repository.
        if not related:
            raise _unknown(wanted)
        return record, (_spellings(wanted.tagged, related) if wanted.tag else []) or _all_of(related, text, force)
    # If only names with a digest would be left in this repository, remove them too.
    left = [name for name in record.visible_names if name not in names]
    if all(name in related and split_reference(name).digest for name in left):
        names = list(record.visible_names)
    return record, names


def _spellings(name: str, stored: Sequence[str]) -> list[str]:
    """`name` if it is stored as it is, or else its other spellings that are stored."""
    return [name] if name in stored else [each for each in stored if normal_name(each) == normal_name(name)]


def _all_of(names: Sequence[str], text: str, force: bool) -> list[str]:
    """Returns the names to remove. Raises InUse if there are several and `force` is not set.

    The user gave an id or a digest and may not know about all names.
    """
    if len(names) > 1 and not force:
        raise InUse(f"image {text} has several names: {', '.join(names)}; remove them by name, or use --force")
    return list(names)


def by_id_or_name(layers: Layers, text: str, parse: Parse) -> tuple[ImageRecord, ImageReference | None]:
    """Returns the image, and its parsed name if `text` is not an id. Raises NotFound."""
    record = _by_id(layers, text)
    if record is not None:
        return record, None
    wanted = parse(text)
    record = by_reference(layers, wanted)
    if record is not None:
        return record, wanted
    # A few digits may also be a name, so names come first.
    short = _SHORT_ID.fullmatch(text)
    record = layers.by_id(short[1]) if short else None
    if record is None or (record.names and not record.visible_names):
        raise _unknown(wanted)
    return record, None


def _by_id(layers: Layers, text: str) -> ImageRecord | None:
    """Returns the image if `text` is its id or a prefix of its id, else None.

    Raises NotFound if no image matches and `text` cannot be a name.
    """
    prefix = image_id(text)
    record = layers.by_id(prefix) if prefix else None
    if record is not None and (record.visible_names or not record.names):
        return record
    if prefix and (text != prefix or len(prefix) == ID_LENGTH):
        raise unknown_id(text)
    return None


def unknown_id(text: str) -> NotFound:
    return NotFound(f"no image on this node has the id {text}; `swarmctl image ls` lists the images")


def _unknown(wanted: ImageReference) -> NotFound:
    return NotFound(f"image {wanted} is not on this node; `swarmctl image ls` lists the images")
