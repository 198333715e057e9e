"""Our Python: conda-forge's CPython, from the archives that `python.lock` names with their hashes.

The archives are unpacked in memory and nothing of them runs, so any client gets the files for any processor.
`./dev` runs this file with the host's own Python to get ours: `python3 interpreter.py DIRECTORY`. So it imports only the
standard library, and stays valid on Python 3.11.
"""

import ctypes
import hashlib
import http.client
import io
import json
import mmap
import os
import platform
import re
import shutil
import ssl
import sys
import tarfile
import tempfile
import urllib.request
import zipfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

VERSION = "3.15"
PROGRAM = f"bin/python{VERSION}"
LIBRARY = f"lib/python{VERSION}"
LOCK = Path(__file__).with_name("python.lock")
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}  # the kernel's names of processors, and conda's
CARRIED = ("libexpat", "libmpdec", "openssl", "python")  # this Python cannot use Debian 12's three libraries
# The host provides the other libraries, and updates them. pyroute2 imports sqlite3.
HOST_PACKAGES = ("libbz2-1.0", "libffi8", "libgcc-s1", "liblzma5", "libsqlite3-0", "libuuid1", "libzstd1", "zlib1g")
MIRROR_VARIABLE = "CONDA_CHANNEL_ALIAS"  # as conda reads it: the URL below which the channel `conda-forge` lies
TIMEOUT = 180.0  # seconds without data
MAX_BYTES = 512 << 20  # of an archive, also when it is unpacked

_KEPT = re.compile(rf"{PROGRAM}$|{LIBRARY}/|lib/lib(ssl|crypto|expat|mpdec)\.so\.[\d.]+$")
_UNUSED = re.compile(
    rf".*/__pycache__/|{LIBRARY}/(test|idlelib|tkinter|turtledemo|pydoc_data|curses|dbm|config-[^/]*)/"
    rf"|{LIBRARY}/lib-dynload/(_test|_ctypes_test|_xxtest|xx|_tkinter|_curses|_dbm|readline)"
)
# conda-forge's builds look for certificates and time zones in their own directory.
_LINKS = {
    "bin/python": PurePosixPath(PROGRAM).name,
    "ssl/cert.pem": "/etc/ssl/certs/ca-certificates.crt",
    "ssl/certs": "/etc/ssl/certs",
    "share/zoneinfo": "/usr/share/zoneinfo",
}

Files = dict[str, bytes | PurePosixPath]  # by path: a file's content, or a link's target


class Unobtainable(OSError):
    """Python cannot be fetched. The message says why, and what to do."""


@dataclass(frozen=True)
class Archive:
    """One line of the lock."""

    path: str  # in the channel: PLATFORM/NAME-VERSION-BUILD.conda
    sha256: str
    license: str

    @property
    def name(self) -> str:
        return PurePosixPath(self.path).stem.rsplit("-", 2)[0]

    @property
    def version(self) -> str:
        return PurePosixPath(self.path).stem.rsplit("-", 2)[1]


def archives(machine: str) -> list[Archive]:
    """The locked archives for a processor of `PLATFORMS`."""
    lines = LOCK.read_text("utf-8").splitlines()
    return [Archive(*line.split(maxsplit=2)) for line in lines if line.startswith(f"{PLATFORMS[machine]}/")]


def channel() -> str:
    """The URL of conda-forge, or of the user's mirror."""
    return f"{(os.environ.get(MIRROR_VARIABLE) or 'https://conda.anaconda.org').rstrip('/')}/conda-forge"


def cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "swarmctl").absolute()


def files(machine: str, prefix: str) -> Files:
    """Python and its licences, by their paths below `prefix`, which is the directory where it will run. Raises OSError."""
    found: Files = {name: PurePosixPath(target) for name, target in _LINKS.items()}
    for archive in archives(machine):
        with zipfile.ZipFile(fetch(archive)) as parts:
            about, contents = _unpacked(parts, "info-"), _unpacked(parts, "pkg-")
        listing = about["info/paths.json"]
        assert isinstance(listing, bytes)
        for entry in json.loads(listing)["paths"]:
            if _KEPT.match(name := entry["_path"]) and not _UNUSED.match(name):
                found[name] = relocated(contents[name], entry.get("prefix_placeholder", ""), prefix)
        for name in about:
            if name.startswith("info/licenses/"):
                found[f"licenses/{archive.name}/{name.removeprefix('info/licenses/')}"] = about[name]
    return found


def relocated(content: bytes | PurePosixPath, old: str, new: str) -> bytes | PurePosixPath:
    """Replaces the directory `old` in a file. In a binary, each string must fit into its place. Raises Unobtainable."""
    if not old or not isinstance(content, bytes):
        return content
    before, after = os.fsencode(old), os.fsencode(new)
    if not content.startswith(b"\x7fELF"):
        return content.replace(before, after)

    def moved(found: re.Match[bytes]) -> bytes:
        text = found[1].replace(before, after)
        if len(text) >= len(found[0]):
            raise Unobtainable(f"the path {new} is too long for Python; choose a shorter one")
        return text.ljust(len(found[0]), b"\0")

    return re.sub(b"(" + re.escape(before) + rb"[^\0]*)\0+", moved, content)


def fetch(archive: Archive) -> Path:
    """The archive in the user's cache. It is downloaded if it is missing or damaged there. Raises OSError."""
    path = cache_directory() / "conda-forge" / archive.path
    if path.exists() and hashlib.sha256(path.read_bytes()).hexdigest() == archive.sha256:
        return path
    advice = f"check the connection to conda-forge, or to the mirror that {MIRROR_VARIABLE} names"
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as in swarm.host.tls, which this file cannot import
    try:
        with urllib.request.urlopen(f"{channel()}/{archive.path}", timeout=TIMEOUT, context=context) as response:
            data = response.read(MAX_BYTES)
    except (OSError, ValueError, http.client.HTTPException) as error:
        reason = getattr(error, "reason", error)
        raise Unobtainable(f"{path.name} cannot be downloaded ({reason}); {advice}") from error
    if hashlib.sha256(data).hexdigest() != archive.sha256:
        raise Unobtainable(f"the downloaded {path.name} does not have the locked hash; {advice}")
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:  # another process may be reading the file
        Path(scratch, path.name).write_bytes(data)
        Path(scratch, path.name).replace(path)
    return path


def install(directory: Path) -> None:
    """Replaces the directory with Python for this machine. Raises OSError."""
    if sys.platform != "linux" or platform.machine() not in PLATFORMS:
        raise Unobtainable(f"there is no locked Python for this system; install Python {VERSION} yourself")
    wanted = files(platform.machine(), str(directory))
    shutil.rmtree(directory, ignore_errors=True)
    for name, content in wanted.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            path.symlink_to(content)
    (directory / PROGRAM).chmod(0o755)


def _unpacked(parts: zipfile.ZipFile, kind: str) -> Files:
    name = next(name for name in parts.namelist() if name.startswith(kind))
    found: Files = {}
    with tarfile.open(fileobj=io.BytesIO(_decompressed(parts.read(name)))) as archive:
        for member in archive:
            if member.issym():
                found[member.name] = PurePosixPath(member.linkname)
            elif content := archive.extractfile(member):
                found[member.name] = content.read()
    return found


def _decompressed(data: bytes) -> bytes:
    if sys.version_info >= (3, 14):
        from compression import zstd

        return zstd.decompress(data)
    # dpkg needs this library, so the host has it, and the user needs no root.
    decompress = ctypes.CDLL("libzstd.so.1").ZSTD_decompress
    decompress.restype = ctypes.c_ssize_t
    with mmap.mmap(-1, MAX_BYTES) as room:
        start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(room)))
        return room[: max(0, decompress(start, ctypes.c_size_t(MAX_BYTES), data, ctypes.c_size_t(len(data))))]


if __name__ == "__main__":
    try:
        install(Path(sys.argv[1]).absolute())
    except OSError as error:
        sys.exit(f"Error: {error}")
