"""The parts of a tar archive, for streaming layers without holding them in memory."""

import tarfile

END = bytes(2 * tarfile.BLOCKSIZE)


def directory(path: str) -> bytes:
    entry = tarfile.TarInfo(path)
    entry.type, entry.mode = tarfile.DIRTYPE, 0o755
    return entry.tobuf()


def file(path: str, content: bytes) -> bytes:
    return header(path, len(content)) + content + padding(len(content))


def header(path: str, size: int) -> bytes:
    """The tar header that comes before the content of a file."""
    entry = tarfile.TarInfo(path)
    entry.size = size
    return entry.tobuf()


def padding(size: int) -> bytes:
    """The zeros that fill the last tar block of a file."""
    return bytes(-size % tarfile.BLOCKSIZE)
