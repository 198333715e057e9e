"""Unpacks a layer while it arrives file by file, and takes the files that this node has from its store.

The peer sends the entries of the layer's archive in batches, and after each batch the contents that `choose` asks for. All
bytes of the archive pass through SHA-256 in their order, those of stored files too. The digest does not cover where the peer
cuts the archive into entries, so each entry must also be exactly one member.

The files of an interrupted attempt are used in the same way, and so is the start of the file that it was writing.

Stored files are copied. Hard links would be faster, but containers see them, and cron and gzip refuse such files.
"""

import os
import stat
import tarfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import IO

from google.protobuf.message import DecodeError
from swarm.basics.errors import InvalidArgument, is_disk_full
from swarm.rpc.frames import decompressed
from swarm.v1.image_peers_pb2 import LayerEntries, LayerEntry

from agent.host.disk import check_room, disk_error
from agent.host.mount_calls import open_in_root
from agent.images.peers.earlier import EarlierFiles
from agent.images.storage import tar_split
from agent.images.storage.layer_archives import ArchiveMember, filled
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.tree import Tree, name_of, parse

FILES = "files"  # the directory with the unpacked files
_Steps = Generator[None]  # pauses if it needs the next piece


class Mismatch(Exception):
    """The layer cannot be put together from files. Its whole archive may still work."""

    def __init__(self, diff_id: str, reason: str) -> None:
        super().__init__(reason)
        self.diff_id = diff_id


class Assembly:
    """One layer, in the empty `directory`. Call `close` at the end.

    `kept` is the directory of an interrupted attempt.

    The methods block, and raise Mismatch and ResourceExhausted."""

    def __init__(
        self,
        diff_id: str,
        size: int,
        directory: Path,
        earlier: EarlierFiles,
        kept: Path | None = None,
    ) -> None:
        self.position = 0  # in the archive
        self.skipped = 0  # bytes that this node has of the first file that `choose` has asked for
        self._kept = kept
        self._kept_bytes: dict[int, int] = {}  # by the position in the batch
        self._diff_id, self._directory, self._earlier = diff_id, directory, earlier
        self._layer = UnpackedLayer(directory / FILES, directory / "tar-split.gz", size)
        self._checksum, self._has_ended = sha256(), False
        self._piece = memoryview(b"")
        self._steps = self._unpack(LayerEntries())
        self._stack = ExitStack()
        with self._errors():
            self._tree = Tree(self._layer.files)
            self._split = self._stack.enter_context(tar_split.writing(self._layer.tar_split))

    def choose(self, frame: bytes) -> list[int]:
        """Takes the next batch. Returns the positions of the entries whose contents the peer must send."""
        with self._errors():
            batch = LayerEntries.FromString(decompressed(frame))
            sizes = [len(entry.header) + entry.size for entry in batch.entries]
            if min(sizes, default=0) == 0 or self.position + sum(sizes) > self._layer.size:
                raise ValueError("the entries do not add up to the layer's size")
            lacking = list[int]()
            self._kept_bytes, self.skipped, position = {}, 0, self.position
            for at, entry in enumerate(batch.entries):
                if entry.size and not self._earlier.with_content(entry):
                    kept = self._kept_size(entry.header[-position % tarfile.BLOCKSIZE :], entry.size)
                    if kept == entry.size:
                        self._kept_bytes[at] = kept
                    else:
                        if kept < entry.size and not lacking:
                            self._kept_bytes[at] = self.skipped = kept
                        lacking.append(at)
                position += sizes[at]
        self._steps = self._unpack(batch)
        return lacking

    def advance(self, frame: bytes | None = None) -> bool:
        """Unpacks the batch as far as possible: first without a frame, then with each piece. Returns whether it needs more."""
        with self._errors():
            check_room(self._directory)
            self._piece = memoryview(b"" if frame is None else decompressed(frame))
            if frame is not None and not self._piece:
                raise ValueError("a piece is empty")
            for _ in self._steps:
                return True
            if self._piece:
                raise ValueError("there is more content than the entries need")
            return False

    def finish(self) -> UnpackedLayer:
        with self._errors():
            if f"sha256:{self._checksum.hexdigest()}" != self._diff_id:
                raise ValueError("the files do not match the digest")
            self._tree.finish()
            self._stack.close()
        return self._layer

    def close(self) -> None:
        with self._errors(), self._stack:
            self._earlier.close()
            self._steps.close()

    def _kept_size(self, header: bytes, size: int) -> int:
        if self._kept is None:
            return 0
        with suppress(OSError), ExitStack() as stack:
            stack.callback(os.close, root := os.open(self._kept / FILES, os.O_PATH | os.O_DIRECTORY))
            stack.callback(os.close, file := open_in_root(root, name_of(parse(header, size)), os.O_PATH))
            if stat.S_ISREG((status := os.fstat(file)).st_mode):
                return status.st_size
        return 0

    def _unpack(self, batch: LayerEntries) -> _Steps:
        self._earlier.read_ahead(filter(None, map(self._earlier.with_content, batch.entries)))
        for at, entry in enumerate(batch.entries):
            padding = 0 if self._has_ended else -self.position % tarfile.BLOCKSIZE
            header = entry.header[padding:]
            self._hash(entry.header)
            self._split.raw(entry.header)
            if not entry.size and not any(header):
                self._has_ended = True
            elif self._has_ended or self.position % tarfile.BLOCKSIZE:
                raise ValueError("an entry is out of place")
            else:
                name = yield from self._member(entry, header, self._kept_bytes.get(at, 0))
                self._split.member(name, entry.size, entry.crc)

    def _member(self, entry: LayerEntry, header: bytes, kept: int) -> Generator[None, None, bytes]:
        """Writes one member of the layer, and returns its name."""
        stored = self._earlier.with_content(entry)  # as in `choose`
        member = parse(header, entry.size)
        if not entry.size:
            self._tree.add(member)
        else:
            with self._tree.file(member) as file:
                if stored:
                    for data in self._earlier.read(stored):
                        self._hash(data)
                        file.write(data)
                else:
                    yield from self._receive(entry, file, ArchiveMember(name_of(member), kept))
        return name_of(member)

    def _receive(self, entry: LayerEntry, file: IO[bytes], kept: ArchiveMember) -> _Steps:
        missing, crc = entry.size - kept.size, 0
        if self._kept is not None and kept.size:
            for data in filled([kept], self._kept / FILES):
                crc = tar_split.crc64(data, crc)
                self._hash(data)
                file.write(data)
        while missing:
            if not self._piece:
                yield
            data, self._piece = bytes(self._piece[:missing]), self._piece[missing:]
            missing, crc = missing - len(data), tar_split.crc64(data, crc)
            self._hash(data)
            file.write(data)
        if crc != entry.crc:  # buildah would refuse to push the layer
            raise ValueError("a file does not match its checksum")

    def _hash(self, data: bytes) -> None:
        self._checksum.update(data)
        self.position += len(data)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, ArithmeticError, DecodeError, InvalidArgument) as error:
            if is_disk_full(error):
                raise disk_error(error, self._directory) from error
            raise Mismatch(self._diff_id, str(error)[:300]) from error
