"""Reads images from an archive of `docker save`, without unpacking it.

Every version of Docker lists its images in `manifest.json`. With the containerd store, that list has one platform of each
image. The others are in OCI's `index.json`, beside attestations and platforms whose layers were never pulled. Layers may be
compressed with gzip or zstd.
"""

import json
import posixpath
import shutil
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import IO, Any

from swarm.basics.errors import InvalidArgument
from swarm.images.compression import DAMAGED, EVERY, uncompressed
from swarm.images.documents import digest_of
from swarm.rpc.frames import PIECE_BYTES
from swarm.specs.images.uploads import MAX_CONFIG_BYTES, ImageConfiguration, parse_configuration

MAX_INDEX_DEPTH = 4  # indexes inside of indexes; Docker writes two
_LIST, _INDEX = "manifest.json", "index.json"
_NAME_KEYS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
_DAMAGED = (tarfile.TarError, *DAMAGED)
_MALFORMED = (ValueError, TypeError, KeyError, AttributeError, RecursionError)


@dataclass(frozen=True)
class SavedImage:
    """The image of one platform."""

    config: bytes
    details: ImageConfiguration
    names: frozenset[str]
    files: Mapping[str, str]  # the path of each layer in the archive, by diff id

    @property
    def id(self) -> str:
        return digest_of(self.config)


class Archive:
    """An open archive. `subject` names it in messages. All methods raise InvalidArgument."""

    def __init__(self, tar: tarfile.TarFile, subject: str) -> None:
        self._tar, self.subject = tar, subject
        self._members = {posixpath.normpath(member.name): member for member in tar}

    def images(self) -> list[SavedImage]:
        """The complete images, each once."""
        if _LIST not in self._members and _INDEX not in self._members:
            raise _unreadable(self.subject, f"it has neither {_LIST} nor {_INDEX}")
        found: dict[bytes, SavedImage] = {}
        try:
            for config_path, layer_paths, names in (*self._listed(), *self._indexed()):
                paths = [posixpath.normpath(path) for path in layer_paths]
                if not self._members.keys() >= {posixpath.normpath(config_path), *paths}:
                    continue
                config = self._read(config_path)
                details = parse_configuration(config)
                earlier = found.get(config)
                files = earlier.files if earlier else dict(zip(details.diff_ids, paths, strict=True))
                known = earlier.names if earlier else frozenset()
                found[config] = SavedImage(config, details, known | set(map(str, names)), files)
        except _MALFORMED as error:
            raise _unreadable(self.subject, "its list of images is damaged") from error
        if not found:
            raise _unreadable(self.subject, "it has no complete image")
        return list(found.values())

    def layer(self, image: SavedImage, diff_id: str) -> Iterator[bytes]:
        """Yields a layer's uncompressed archive in parts."""
        try:
            plain = uncompressed(self._open(image.files[diff_id]), EVERY)
            while part := plain.read(PIECE_BYTES):
                yield part
        except (*_DAMAGED, KeyError) as error:
            raise _unreadable(self.subject, f"its layer {diff_id[7:19]} is damaged") from error

    def _listed(self) -> Iterator[tuple[str, Sequence[str], Sequence[str]]]:
        for entry in (json.loads(self._read(_LIST)) if _LIST in self._members else None) or ():
            yield entry["Config"], entry.get("Layers") or (), entry.get("RepoTags") or ()

    def _indexed(self) -> Iterator[tuple[str, Sequence[str], Sequence[str]]]:
        index = json.loads(self._read(_INDEX)) if _INDEX in self._members else {}
        for entry in index.get("manifests") or ():
            annotations = entry.get("annotations") or {}
            names = [annotations[key] for key in _NAME_KEYS if key in annotations][:1]
            for manifest in self._manifests(entry, MAX_INDEX_DEPTH):
                yield _blob(manifest["config"]), [_blob(layer) for layer in manifest.get("layers") or ()], names

    def _manifests(self, entry: Mapping[str, Any], depth: int) -> Iterator[Mapping[str, Any]]:
        is_attestation = (entry.get("platform") or {}).get("os") == "unknown" or "artifactType" in entry
        if is_attestation or not depth or _blob(entry) not in self._members:
            return
        document = json.loads(self._read(_blob(entry)))
        if "config" in document and "artifactType" not in document:
            yield document
        for inner in document.get("manifests") or ():
            yield from self._manifests(inner, depth - 1)

    def _read(self, path: str) -> bytes:
        content = self._open(path).read(MAX_CONFIG_BYTES + 1)
        if len(content) > MAX_CONFIG_BYTES:
            raise _unreadable(self.subject, f"its file {path} is larger than {MAX_CONFIG_BYTES >> 20} MiB")
        return content

    def _open(self, path: str) -> IO[bytes]:
        """Follows links: Docker stores equal layers once."""
        stream = self._tar.extractfile(self._members[posixpath.normpath(path)])
        if stream is None:
            raise KeyError(path)
        return stream


@contextmanager
def open_archive(stream: IO[bytes], subject: str) -> Iterator[Archive]:
    """Opens an archive of images.

    Raises InvalidArgument. A pipe or a compressed archive is first copied to a temporary file."""
    with ExitStack() as stack:

        def copied(source: IO[bytes]) -> IO[bytes]:
            copy = stack.enter_context(tempfile.TemporaryFile())
            shutil.copyfileobj(source, copy, PIECE_BYTES)
            copy.seek(0)
            return copy

        try:
            stream = stream if stream.seekable() else copied(stream)
            if not stream.read(1):
                raise _unreadable(subject, "it is empty")
            if (plain := uncompressed(stream, EVERY)) is not stream:
                stream = copied(plain)
            archive = Archive(stack.enter_context(tarfile.open(fileobj=stream, mode="r:")), subject)
        except _DAMAGED as error:
            raise _unreadable(subject, "it is truncated, damaged or not a tar file") from error
        except OSError as error:
            raise InvalidArgument(
                f"{subject} cannot be copied to {tempfile.gettempdir()}: {error.strerror or error}; TMPDIR chooses the place"
            ) from error
        yield archive


def _blob(descriptor: Mapping[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def _unreadable(subject: str, reason: str) -> InvalidArgument:
    return InvalidArgument(f"{subject} is not an archive of images: {reason}; write one with `docker save`")
