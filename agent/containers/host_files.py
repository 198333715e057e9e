"""The files and directories of this host that a container gets: /etc files, and the sources of its mounts.

The /etc files are on disk, because containers may write to them, and /run is small and shared by all daemons.
"""

import contextlib
import shlex
from collections.abc import Callable, Iterable
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.host.mount_table import read_mounts
from swarm.host.paths import exists, is_dir
from swarm.host.threads import in_own_thread
from swarm.specs.syntax.fields import SLAVE

from agent.containers.settings import ETC_FILES
from agent.host.mounting import propagation_at
from agent.network.interface import ContainerNetwork
from agent.runtime.spec.users import path_in_root


def reserve_etc(directory: Path) -> None:
    """Creates the empty files that are mounted into the container. `write_etc` fills them later."""
    directory.mkdir(parents=True, exist_ok=True)
    for name in ETC_FILES:
        path = directory / name
        path.touch()
        path.chmod(0o644)


def write_etc(directory: Path, hostname: str, network: ContainerNetwork) -> None:
    """Writes the container's hostname, hosts and resolv.conf files.

    It writes in place, because the container may already have mounted them."""
    contents = (f"{hostname}\n", network.hosts, network.resolv_conf)
    for name, text in zip(ETC_FILES, contents, strict=True):
        (directory / name).write_text(text)


def write_own_addresses(hosts: Path, hostname: str, addresses: Iterable[str]) -> None:
    """Updates the lines of a container's /etc/hosts that say which addresses it has itself."""
    with contextlib.suppress(FileNotFoundError):
        kept = [line for line in hosts.read_text().splitlines() if line.split()[1:] != [hostname]]
        own = [f"{address}\t{hostname}" for address in addresses if address]
        hosts.write_text("\n".join([*kept, *own]) + "\n")


def _create_source(source: Path) -> None:
    """Creates the directory of a bind mount, unless something is there. Raises InvalidArgument."""
    try:
        source.mkdir(parents=True, exist_ok=True)
    except FileExistsError:
        pass  # a file
    except OSError as error:
        raise InvalidArgument(f"{source} cannot be created on this host: {error.strerror}") from error


async def check_source(subject: str, source: Path, advice: str, timeout: float, *, create: bool = False) -> None:
    """Raises InvalidArgument with the `advice` if the source of a mount does not exist."""

    def is_there() -> bool:
        if create:
            _create_source(source)
        return exists(source)

    if not await examined(subject, is_there, timeout):
        raise InvalidArgument(f"{subject} does not exist on this node; {advice}")


def propagation_problem(source: Path, propagation: str) -> str:
    """Says why mounts cannot pass between `source` and a container as `propagation` asks. Empty if they can.

    The kernel accepts the option on a private mount, where it has no effect."""
    point, tags = propagation_at(read_mounts(), source.resolve())
    if "shared" in tags or ("master" in tags and propagation in SLAVE):
        return ""
    return (
        f"{propagation} has no effect on {source}, because this node does not share the mount {point}; "
        f"run `mount --make-rshared {shlex.quote(str(point))}` on its machine, or leave out {propagation}"
    )


async def examined[Result](subject: str, examine: Callable[[], Result], timeout: float) -> Result:
    """Calls `examine` in a thread that can be abandoned: it hangs forever if its path is on a file server that is gone.

    Raises InvalidArgument."""
    try:
        return await in_own_thread(examine, timeout)
    except TimeoutError as error:
        raise InvalidArgument(
            f"{subject} could not be checked within {timeout:g} s on this node; is its file server gone?"
        ) from error
    except OSError as error:
        raise InvalidArgument(f"{subject} cannot be used on this node: {error.strerror}") from error


def within(rootfs: Path, target: str) -> Path | None:
    """The image's directory at `target`, if it has one. Links lead where they do in the container."""
    path = path_in_root(rootfs, target)
    return path if path is not None and is_dir(path) else None
