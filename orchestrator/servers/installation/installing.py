"""Makes a version directory the current one, and runs it as a systemd service.

Each step can be repeated, and leaves a host that still starts `swarmd`. So an interrupted installation can be run again.
"""

import argparse
import asyncio
import contextlib
import os
import shutil
import sysconfig
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, PermissionDenied
from swarm.basics.names import NODE_SOCKET, RUN_DIRECTORY, SOCKET_GROUP, STATE_DIRECTORY
from swarm.host import durable
from swarm.host.process import run
from swarm.host.python import daemon_trial
from swarm.host.sockets import accepts
from swarm.rules.feature_levels import OLDEST
from swarm.rules.upgrade_routes import refusal

from orchestrator.servers.installation import layout, running, units

GROUPS = (SOCKET_GROUP, "docker")
START_TIMEOUT = 300.0  # seconds for systemctl, and then for swarmd
# Ubuntu runs needrestart unattended. `swarmd` tells the managers before it restarts by itself, and needrestart would not.
NO_AUTOMATIC_RESTART = r"""# Installations replace this file. A slow restart makes the swarm replace this host's tasks.
$nrconf{override_rc}{qr(^swarmd(-shutdown)?\.service$)} = 0;
"""


@dataclass(frozen=True)
class Places:
    """Where `swarmd` keeps things on this host."""

    state_dir: Path
    run_dir: Path
    options: tuple[str, ...]  # all its options that name a place


def own_directory() -> Path:
    """The version directory of this process."""
    return Path(sysconfig.get_path("scripts")).parent


def has_systemd() -> bool:
    """Whether systemd runs. It does not in a chroot, or while an image is built."""
    return Path("/run/systemd/system").is_dir()


def require_root(action: str) -> None:
    if os.geteuid() != 0:
        raise PermissionDenied(f"only root can {action}; repeat the command with sudo")


async def systemctl(*arguments: str, check: bool = True) -> str:
    return (await run(["systemctl", *arguments], timeout=START_TIMEOUT, check=check)).text.strip()


async def install(directory: Path, *, restart: bool) -> bool:
    """Installs the version in `directory` as this host's swarmd.

    Returns whether `swarmd` was started. Containers keep running. Raises SwarmError and OSError."""
    require_root("install swarmd")
    if shutil.which("systemctl") is None:
        raise FailedPrecondition(f"this host has no systemd; let its init system run {directory}/bin/swarmd")
    directory = _version_directory(directory)
    if not all((directory / "bin" / name).is_file() for name in ("swarmd", "swarmctl")):
        raise InvalidArgument(f"{directory} is no installation of swarmctl: it lacks bin/swarmd or bin/swarmctl")
    if directory == _version_directory(own_directory()):
        await _check_running()
        await _check_loads(directory, daemon_trial())
    else:
        await _check_way_back(directory)
    await durable.sync_trees(directory)  # neither pip nor the package's script does
    os.umask(0o022)
    for group in GROUPS:
        await run(["groupadd", "--system", "--force", group])
    for name, text in layout.units().items():
        _write(layout.UNIT.with_name(name), text)
    _write(layout.NEEDRESTART, NO_AUTOMATIC_RESTART)
    _adopt()
    _switch(directory)
    _link_command()
    _remove_unused_versions()
    if has_systemd():
        await systemctl("daemon-reload")
    if layout.OWN_UNIT.resolve() == Path(os.devnull):  # masked
        return False
    await systemctl("reenable", layout.UNIT.name)
    durable.sync(layout.OWN_UNIT.parent, *layout.OWN_UNIT.parent.glob("*.wants"))
    if not (restart and has_systemd()):
        return False
    await systemctl("restart", layout.UNIT.name)
    await _until_listening()
    return True


async def _check_running() -> None:
    """Raises FailedPrecondition if this version must not replace the daemons that run."""
    installed = (units.started_directory(_read(layout.OWN_UNIT)), layout.CURRENT, own_directory())
    swarmctl = next(path for each in installed if each and (path := each / "bin" / "swarmctl").is_file())
    if reason := await asyncio.to_thread(running.obstacle, str(swarmctl), str(_run_directory()), OLDEST):
        raise refusal(reason)


async def _check_loads(directory: Path, trial: Sequence[str]) -> None:
    """Raises FailedPrecondition if the version in `directory` fails this command."""
    python = directory / "bin" / "python"
    if python.is_symlink() and not python.exists():
        problem = f"needs {python.resolve()}; install that Python again"
    elif (done := await run(trial, timeout=START_TIMEOUT, check=False)).exit_code != 0:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2] or f"exit code {done.exit_code}"
        problem = f"cannot be loaded ({reason}); install it again, or another version"
    else:
        return
    raise FailedPrecondition(f"swarmd was left as it is, because the version in {directory} {problem}")


async def _check_way_back(directory: Path) -> None:
    """Raises FailedPrecondition if that other version does not start, or is too old for this host's running manager."""
    swarmctl = str(directory / "bin" / "swarmctl")
    await _check_loads(directory, [swarmctl, "--version"])
    versions = await asyncio.to_thread(running.ask, swarmctl, str(_run_directory()), "version")
    known, needed = ((versions.get(side) or {}).get("feature_level") or 0 for side in ("client", "server"))
    if known < needed:
        raise FailedPrecondition(
            f"swarmd was left as it is, because the swarm is at feature level {needed}, which the version in {directory} "
            "does not know; to go back, restore the snapshot that the upgrade saved"
        )


def _run_directory() -> Path:
    try:
        return places().run_dir
    except FailedPrecondition:  # swarmd says what is wrong when it starts
        return RUN_DIRECTORY


def _version_directory(path: Path) -> Path:
    path = path.resolve()
    return layout.ROOT / layout.PACKAGED_VERSION.read_text() if path == layout.PACKAGED else path


def places() -> Places:
    """The directories with which the unit starts `swarmd`.

    Its other options are not checked, because they may be why it does not start."""
    files = [layout.OWN_UNIT if layout.OWN_UNIT.is_file() else layout.UNIT, *sorted(layout.DROP_INS.glob("*.conf"))]
    parser = argparse.ArgumentParser(add_help=False, exit_on_error=False)
    parser.add_argument("--state-dir", default=STATE_DIRECTORY)
    parser.add_argument("--run-dir", default=RUN_DIRECTORY)
    parser.add_argument("--cgroup-parent")
    parser.add_argument("--docker-socket")
    try:
        found, _ = parser.parse_known_args(units.swarmd_options("\n".join(map(_read, files)), _read(layout.DEFAULTS)))
    except (ValueError, argparse.ArgumentError) as error:
        raise FailedPrecondition(f"the options of swarmd are invalid ({error}); correct {layout.DEFAULTS}") from error
    found.state_dir, found.run_dir = Path("/", found.state_dir), Path("/", found.run_dir)  # the unit runs in /
    options = tuple(f"--{name.replace('_', '-')}={value}" for name, value in vars(found).items() if value is not None)
    return Places(found.state_dir, found.run_dir, options)


def _read(path: Path) -> str:
    return path.read_text("utf-8", "surrogateescape") if path.exists() else ""


def _write(path: Path, text: str) -> None:
    if _read(path) != text:
        durable.make_directory(path.parent)
        durable.write_atomically(path, text.encode("utf-8", "surrogateescape"), 0o644)


def _adopt() -> None:
    """Takes over from a unit that names a version directory itself. Its settings stay in effect."""
    unit = _read(layout.OWN_UNIT)
    directory = units.started_directory(unit)
    if directory is not None and directory != layout.CURRENT:
        _switch(directory.resolve())
        adoption = units.adopt(unit, layout.units()[layout.UNIT.name])
        if adoption.drop_in:
            _write(layout.DROP_INS / "00-adopted.conf", adoption.drop_in)
        if adoption.options:
            _write(layout.DEFAULTS, f"{_read(layout.DEFAULTS)}\n{units.defaults(adoption.options)}".lstrip())
        for path in layout.DROP_INS.glob("*.conf"):
            _write(path, units.starting_current(_read(path)))
        layout.OWN_UNIT.unlink()
    if not layout.DEFAULTS.exists():
        _write(layout.DEFAULTS, units.defaults(""))


def _switch(directory: Path) -> None:
    durable.make_directory(layout.ROOT)
    if layout.CURRENT.exists() and layout.CURRENT.resolve() != directory:
        durable.link_atomically(layout.PREVIOUS, layout.CURRENT.resolve())
    durable.link_atomically(layout.CURRENT, directory)


def _link_command() -> None:
    """Points the command's link at the current version.

    The package has its link in /usr/bin. An older link here would hide it, and open shells remember this path."""
    if layout.COMMAND.is_symlink() or not (layout.COMMAND.exists() or layout.PACKAGED.exists()):
        layout.COMMAND.parent.mkdir(parents=True, exist_ok=True)
        durable.link_atomically(layout.COMMAND, layout.CURRENT / "bin" / "swarmctl")


def _remove_unused_versions() -> None:
    """Removes the directories of the versions that are neither kept nor in use.

    A directory is in use if the command line of a process names it."""
    kept = {layout.CURRENT.resolve(), layout.PREVIOUS.resolve(), layout.ROOT / _read(layout.PACKAGED_VERSION)}
    commands = b""
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # it has exited
            commands += path.read_bytes()
    for directory in layout.ROOT.glob("[0-9]*"):
        if directory not in kept and bytes(directory) not in commands:
            shutil.rmtree(directory)


async def _until_listening() -> None:
    path = places().run_dir / NODE_SOCKET
    advice = "`journalctl -u swarmd` says why"
    first = await systemctl("show", "--value", "--property=MainPID", layout.UNIT.name)
    try:
        async with asyncio.timeout(START_TIMEOUT):
            while not accepts(path):
                if not Path("/proc", first).exists():
                    raise FailedPrecondition(f"swarmd is installed, but exits when it starts; {advice}")
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DeadlineExceeded(f"swarmd is installed, but did not start in {START_TIMEOUT:g} s; {advice}") from error
