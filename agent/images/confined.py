"""Reads untrusted archives in a sandboxed process.

A malicious archive may try to write outside of its directory, to fill the memory or to keep a CPU busy for hours.
So each call starts an unprivileged process that sees only one directory and has limits for memory and CPU time.
It returns its result as JSON.
"""

import asyncio
import bz2  # noqa: F401 – tarfile would import these on demand, which fails after the chroot
import gzip  # noqa: F401
import lzma  # noqa: F401
import os
import resource
import signal
import stat
import sys
from pathlib import Path
from typing import Any, NamedTuple

from swarm.basics.errors import DeadlineExceeded, InvalidArgument
from swarm.builds.patterns import walk
from swarm.host.operations import Operations, Values, call, main
from swarm.host.process import CommandFailed

from agent.host.disk import disk_error
from agent.images.archives import decompress, images, repack_root
from agent.images.contexts import unpack

TIMEOUT = 1800.0  # seconds

_CPU_GRACE_SECONDS = 5  # between the kernel's SIGXCPU and SIGKILL
_NOBODY = 65534
_CONTEXT = "context"
_PLAIN = "decompressed.tar"
_LAYER = "layer.tar"


class Limits(NamedTuple):
    """The CPU time and memory that the confined process may use.

    An archive of empty files takes 0.4 s of CPU time per MiB on an ordinary host; slow hosts take up to 15 times longer."""

    cpu_seconds: int = 15
    cpu_seconds_per_mib: int = 8
    memory_bytes: int = 512 << 20


LIMITS = Limits()


async def unpack_context(archive: Path, directory: Path, limits: Limits = LIMITS) -> Path:
    """Unpacks a build context into a new directory below the empty `directory`. Raises the errors of `unpack`."""
    await read(__name__, "unpack-context", "the build context", archive, directory, limits=limits)
    try:
        await asyncio.to_thread(_give_to_root, directory / _CONTEXT)
    except OSError as error:  # links in the archive can lead to paths that are too long
        raise InvalidArgument(f"the build context cannot be unpacked: {error.strerror}") from error
    return directory / _CONTEXT


def _give_to_root(context: Path) -> None:
    for name, status in [("", context.lstat()), *walk(str(context))]:
        os.lchown(f"{context}/{name}", 0, 0)
        if status.st_mode & (stat.S_ISUID | stat.S_ISGID):  # a change of owner clears these bits
            (context / name).chmod(stat.S_IMODE(status.st_mode))


async def list_images(archive: Path, directory: Path, limits: Limits = LIMITS) -> tuple[list[Any] | None, Path]:
    """Runs `archives.images` in the sandbox. Also returns the archive, or its decompressed copy in the empty `directory`."""
    found = await read(__name__, "list-images", "the archive of images", archive, directory, limits=limits)
    return found["images"], directory / _PLAIN if found["decompressed"] else archive


async def root_as_layer(archive: Path, directory: Path, limits: Limits = LIMITS) -> Path:
    """Runs `archives.repack_root` in the sandbox, and returns the new file in `directory`."""
    await read(__name__, "repack-root", "the root filesystem", archive, directory, limits=limits)
    return directory / _LAYER


async def read(
    module: str,
    operation: str,
    subject: str,
    archive: Path,
    directory: Path,
    *,
    limits: Limits = LIMITS,
    values: Values | None = None,
) -> Values:
    """Runs an operation of a module, which must `enter` the directory. `subject` names the archive in errors."""
    seconds = limits.cpu_seconds + limits.cpu_seconds_per_mib * (archive.stat().st_size >> 20)
    values = {
        **(values or {}),
        "archive": str(archive.absolute()),
        "directory": str(directory.absolute()),
        "cpu_seconds": seconds,
        "memory_bytes": limits.memory_bytes,
    }
    try:
        return await call(module, operation, values, timeout=TIMEOUT)
    except DeadlineExceeded as error:
        raise InvalidArgument(f"{subject} could not be read within {TIMEOUT:g} s; pack it again, or smaller") from error
    except CommandFailed as error:
        if error.completed.exit_code == -signal.SIGXCPU:
            raise InvalidArgument(
                f"{subject} takes more than {seconds} s of CPU time to read: it is damaged or hostile; pack it again"
            ) from error
        raise


# ------------------------------------------------------------------------------------------------------- in the other process


def enter(values: Values) -> None:
    """Restricts this process to one directory, and limits its memory and CPU time. It can import nothing afterwards."""
    seconds, memory = values["cpu_seconds"], values["memory_bytes"]
    resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + _CPU_GRACE_SECONDS))
    resource.setrlimit(resource.RLIMIT_AS, (memory, memory))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    sys.meta_path.clear()  # an import, also a lazy one of the standard library, would run code from the directory
    os.chroot(values["directory"])
    os.chdir("/")
    os.umask(0o022)


def _confine(values: Values) -> None:
    """Enters the directory, and irreversibly drops all privileges."""
    enter(values)
    os.setgroups([])
    os.setresgid(_NOBODY, _NOBODY, _NOBODY)
    os.setresuid(_NOBODY, _NOBODY, _NOBODY)


def _unpack_context(values: Values) -> Values:
    with Path(values["archive"]).open("rb") as stream:
        # Unpack into a subdirectory. In the root directory, `..` leads nowhere, so paths out of the context would go
        # unnoticed.
        context = Path(values["directory"], _CONTEXT)
        context.mkdir()
        context.chmod(0o755)
        os.chown(context, _NOBODY, _NOBODY)
        _confine(values)
        unpack(stream, Path("/", _CONTEXT))
    return {}


def _list_images(values: Values) -> Values:
    with Path(values["archive"]).open("rb") as stream, Path(values["directory"], _PLAIN).open("wb") as plain:
        _confine(values)
        return {"images": images(stream), "decompressed": decompress(stream, plain, Path("/"))}


def _repack_root(values: Values) -> Values:
    try:
        with Path(values["archive"]).open("rb") as stream, Path(values["directory"], _LAYER).open("wb") as layer:
            _confine(values)
            repack_root(stream, layer)
    except OSError as error:
        raise disk_error(error, "this node", InvalidArgument(f"the root filesystem cannot be read: {error}")) from error
    return {}


def bounded(operation: Any) -> Any:
    """Reports the memory limit as a fault of the archive."""

    def run(values: Values) -> Values:
        try:
            result: Values = operation(values)
            return result
        except MemoryError:
            raise InvalidArgument(
                f"the archive needs more than {values['memory_bytes'] >> 20} MiB of memory to read: it is damaged or hostile"
            ) from None

    return run


OPERATIONS: Operations = {
    "unpack-context": bounded(_unpack_context),
    "list-images": bounded(_list_images),
    "repack-root": bounded(_repack_root),
}


if __name__ == "__main__":
    main(OPERATIONS)
