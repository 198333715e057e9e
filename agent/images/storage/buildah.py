"""Runs buildah as a subprocess, yields its output line by line and turns its failures into SwarmErrors.

Each node has its own store, configuration files and temporary directory, even if several nodes of a lab run on one
machine. buildah uses the administrator's configuration in /etc/containers, and we add what is missing.
"""

import asyncio
import contextlib
import json
import os
import re
import secrets
import shutil
import signal
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from swarm.basics.errors import (
    DeadlineExceeded,
    InternalError,
    ResourceExhausted,
    SwarmError,
)
from swarm.host import durable
from swarm.host.paths import exists
from swarm.host.process import kill_group, missing_program, start_helper
from swarm.identity.peers import TlsFiles
from swarm.specs.images.references import ImageReference
from swarm.text.decoding import decoded

from agent.host import mounting
from agent.host.disk import disk_error, make_room
from agent.images.messages import explain, progress_of
from agent.images.reference import is_loopback
from agent.images.registry.sources import HOST_CONFIGURATION, certificates_of, configuration_files

RETRY_OPTIONS = ("--retry", "2", "--retry-delay", "500ms")  # few and quick, because callers retry as well
PULL_TIMEOUT = 1800.0  # seconds for one image
LOCAL_TIMEOUT = 120.0  # for commands that need no registry
WRITING = ("pull",)  # commands that add images; `load` pulls from an archive
DISK_CHECK_INTERVAL = 0.1  # seconds between two checks of the disk; a hostile archive can unpack to a GiB in a second
MAX_LINE = 64 * 1024
_STDERR_LINES = 12
_KERNEL_TRIALS = ("overlay/compat*", "overlay/*-check*")  # directories in the store; layers have hexadecimal names
# If these lead to no file, buildah fails even without a registry. `Logins` reads the files and passes their logins on.
_LOGIN_VARIABLES = ("DOCKER_CONFIG", "REGISTRY_AUTH_FILE")

type ToError = Callable[[str, str], SwarmError]  # (subject, buildah's error output) → the error to raise


class Buildah:
    """Runs buildah on one store. `root` is on disk; a reboot clears `run_root`."""

    def __init__(self, root: Path, run_root: Path, tls: TlsFiles) -> None:
        self._root = root
        self._run_root = run_root
        self._tls = tls
        self._configuration = run_root.with_name(run_root.name + "-configuration")
        self._temporary = root.with_name(root.name + "-temporary")
        self._running: set[Path] = set()  # the temporary directories of the commands
        self._was_killed = False
        self.default_registry = ""

    @property
    def temporary(self) -> Path:
        """A directory for temporary files on the store's disk."""
        with _as_swarm_error(self._temporary):
            self._temporary.mkdir(parents=True, exist_ok=True, mode=0o700)
        return self._temporary

    def with_store(self, directory: Path) -> Buildah:
        """One that keeps all its files in `directory`."""
        return Buildah(directory / "images", directory / "run", self._tls)

    def registry_options(self, reference: ImageReference) -> list[str]:
        """Returns the TLS options for the registry of a reference."""
        if reference.registry == self.default_registry and self._tls.are_stored():
            return ["--cert-dir", str(self._certificates())]
        return ["--tls-verify=false"] if is_loopback(reference.registry) else []

    def _certificates(self) -> Path:
        """Returns a directory with the node's certificate under the file names that buildah expects.

        The files are links, so that a renewed certificate takes effect at once. buildah ignores certs.d if it gets a
        directory, so this one also links the host's certificates for the default registry.
        """
        directory = self._configuration / "certificates"
        wanted = {"client.cert": self._tls.certificate, "client.key": self._tls.key, "ca.crt": self._tls.ca}
        with _as_swarm_error(directory):
            if (of_host := certificates_of(self.default_registry)) is not None:
                wanted |= {f"host-{path.name}": path for path in of_host.iterdir()}
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            for link in directory.iterdir():
                if link.name not in wanted:
                    link.unlink(missing_ok=True)
            for name, target in wanted.items():
                link = directory / name
                if not link.is_symlink() or link.readlink() != target:
                    link.unlink(missing_ok=True)
                    with contextlib.suppress(FileExistsError):  # another pull has just created it
                        link.symlink_to(target)
        return directory

    def policy_options(self, *, meets_policy: bool = False) -> list[str]:
        """Returns the option for image signatures. Without a policy on the host, unsigned images are accepted."""
        if not meets_policy and exists(HOST_CONFIGURATION / "policy.json"):
            return []
        path = self._configuration / "policy.json"
        _write_once(path, json.dumps({"default": [{"type": "insecureAcceptAnything"}]}))
        return ["--signature-policy", str(path)]

    def _global_options(self, driver: str) -> list[str]:
        # Ignore the short names that podman recorded on this host.
        aliases = self._configuration / "short-name-aliases.conf"
        _write_once(aliases, "")
        # Without this option the store bind-mounts its directory on itself and leaves the mount behind.
        options = ["--storage-opt", "overlay.skip_mount_home=true"] if driver == "overlay" else []
        return [
            *("--root", str(self._root), "--runroot", str(self._run_root), "--storage-driver", driver, *options),
            *("--short-name-alias-conf", str(aliases)),
        ]

    @staticmethod
    def host_registries() -> list[str]:
        """Returns the texts of the host's configuration files for registries."""
        return [decoded(path.read_bytes(), str(path), "surrogateescape") for path in configuration_files()]

    @contextlib.contextmanager
    def auth_file(self, logins: Mapping[str, Any]) -> Iterator[list[str]]:
        """Yields the option that passes logins (`Logins.file`) to buildah.

        Every user of the host can read command lines, but only root can read this file in memory."""
        path = self._configuration / f"auth-{secrets.token_hex(16)}.json"
        with _as_swarm_error(path):
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            durable.write_atomically(path, json.dumps(logins).encode(), synced=False)
        try:
            yield ["--authfile", str(path)]
        finally:
            path.unlink(missing_ok=True)

    def forget_logins(self) -> None:
        """Removes the files with logins that a killed daemon left."""
        for path in self._configuration.glob("auth-*"):
            path.unlink(missing_ok=True)

    async def run(
        self,
        driver: str,
        words: Sequence[str],
        subject: str,
        *,
        timeout: float = LOCAL_TIMEOUT,
        to_error: ToError = explain,
    ) -> str:
        """Runs buildah to completion and returns its stdout. If it fails, raises the error from `to_error`."""
        output = self.lines(driver, words, subject, timeout=timeout, only_stdout=True, to_error=to_error)
        printed = "\n".join([line async for line in output])
        await self.sync_lists(driver)
        return printed

    async def sync_lists(self, driver: str) -> None:
        """Syncs the directories of buildah's lists of images and layers.

        buildah syncs the lists, but not the renames that put them in place."""
        with _as_swarm_error(self._root):
            await asyncio.to_thread(durable.sync, *self._root.glob(f"{driver}-*"), self._root)

    async def lines(  # noqa: C901
        self,
        driver: str,
        words: Sequence[str],
        subject: str,
        *,
        timeout: float,
        only_stdout: bool = False,
        to_error: ToError = explain,
        directory: Path | None = None,
    ) -> AsyncGenerator[str]:
        """Runs buildah and yields its output line by line. Kills it with its children if the caller stops iterating.

        `directory` is the working directory. If buildah fails, `to_error` gets
        `subject` and the last lines of stderr and returns the error to raise.
        """
        arguments = ["buildah", *self._global_options(driver), *words]
        # Each run has its own temporary directory, so that we can clean up after a killed buildah.
        temporary = self.temporary / secrets.token_hex(16)
        with _as_swarm_error(temporary):
            temporary.mkdir(mode=0o700)
        self._running.add(temporary)
        try:
            process = await start_helper(
                *arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                env=_environment({"TMPDIR": str(temporary), "LC_ALL": "C"}),
                cwd=directory,
                start_new_session=True,
            )
        except BaseException as error:
            self._clean_up(temporary, was_killed=isinstance(error, asyncio.CancelledError))
            if isinstance(error, FileNotFoundError):
                raise missing_program(arguments[0]) from error
            if isinstance(error, (OSError, RuntimeError)):  # as in `swarm.host.process`
                reason = error.strerror if isinstance(error, OSError) else error
                raise ResourceExhausted(f"{subject}: the program `buildah` could not be started: {reason}") from error
            raise
        queue: asyncio.Queue[str | None] = asyncio.Queue(1000)
        stderr_lines: list[str] = []

        async def pump(stream: asyncio.StreamReader, show: bool) -> None:
            async for line in _lines(stream):
                if stream is process.stderr:
                    stderr_lines.append(line)
                    del stderr_lines[:-_STDERR_LINES]
                shown = progress_of(line) if stream is process.stderr else line
                if show and shown:
                    await queue.put(shown)
            await queue.put(None)

        assert process.stdout is not None and process.stderr is not None
        pumps = [
            asyncio.ensure_future(pump(process.stdout, True)),
            asyncio.ensure_future(pump(process.stderr, not only_stdout)),
        ]
        tasks = [*pumps, asyncio.ensure_future(self._watch_disk(process, words[0], stderr_lines))]
        # The timeout must not surround the `yield`, because it would interrupt the caller's code.
        deadline = asyncio.get_running_loop().time() + timeout
        try:
            open_streams = len(pumps)
            while open_streams:
                async with asyncio.timeout_at(deadline):
                    line = await queue.get()
                if line is None:
                    open_streams -= 1
                else:
                    yield line
            async with asyncio.timeout_at(deadline):
                code = await process.wait()
        except TimeoutError:
            raise DeadlineExceeded(
                f"{subject}: `buildah {words[0]}` did not finish within {timeout:g} s and was killed"
            ) from None
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.shield(_kill(process))
            self._clean_up(temporary, was_killed=process.returncode == -signal.SIGKILL)
        if code != 0:
            raise await self._after_failure(driver, words[0], to_error(subject, "\n".join(stderr_lines)))

    def _clean_up(self, temporary: Path, *, was_killed: bool) -> None:
        """Removes what a buildah process has left.

        A killed buildah may leave the mounts with which it tests the kernel. They stay while another one runs."""
        shutil.rmtree(temporary, ignore_errors=True)
        self._running.discard(temporary)
        self._was_killed |= was_killed
        if self._running or not self._was_killed:
            return
        self._was_killed = False
        for trial in [path for pattern in _KERNEL_TRIALS for path in self._root.glob(pattern)]:
            with contextlib.suppress(OSError):
                mounting.unmount_below(trial)
                shutil.rmtree(trial)

    async def _watch_disk(self, process: asyncio.subprocess.Process, command: str, stderr_lines: list[str]) -> None:
        """Kills buildah before it fills the disk, and adds the error that it would have printed."""
        while command in WRITING:
            try:
                await make_room(self._root)
            except ResourceExhausted:
                stderr_lines.append(f"Error: {self._root}: no space left on device")
                await kill_group(process)
                return
            await asyncio.sleep(DISK_CHECK_INTERVAL)

    async def _after_failure(self, driver: str, command: str, error: SwarmError) -> SwarmError:
        """Deletes the unfinished layer if the disk was full, as any command on the store does, and returns `error`."""
        if command in WRITING and isinstance(error, ResourceExhausted):
            with contextlib.suppress(SwarmError):
                await self.run(driver, ["images", "--quiet"], "the images")
        return error


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kills buildah if it still runs, and the processes that it or a credential helper left in the background."""
    await kill_group(process)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


async def _lines(stream: asyncio.StreamReader) -> AsyncIterator[str]:
    """Yields lines of any length. Lines over MAX_LINE come in pieces. A carriage return also ends a line."""
    rest = b""
    while piece := await stream.read(MAX_LINE):
        *complete, rest = re.split(rb"[\r\n]+", rest + piece)
        if len(rest) > MAX_LINE:
            complete, rest = [*complete, rest], b""
        for line in complete:
            if line:
                yield line.decode(errors="replace")
    if rest:
        yield rest.decode(errors="replace")


def _write_once(path: Path, text: str) -> None:
    with _as_swarm_error(path):
        if not exists(path) or path.read_text() != text:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            durable.write_atomically(path, text.encode(), synced=False)


@contextlib.contextmanager
def _as_swarm_error(place: Path) -> Iterator[None]:
    """Turns an OSError about the files at `place` into a SwarmError."""
    try:
        yield
    except OSError as error:
        raise disk_error(error, place, InternalError(f"{place} cannot be made: {error.strerror or error}")) from error


def _environment(settings: Mapping[str, str]) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if name not in _LOGIN_VARIABLES}
    return {**inherited, **settings}
