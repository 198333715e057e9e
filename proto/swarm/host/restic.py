"""Runs restic, which encrypts backups, stores only what is new, and removes old ones.

Each volume has a repository of its own, TARGET/volumes/NAME, and the swarm's snapshots have TARGET/swarm. So backups never wait
for each other's locks. Passwords reach restic in its environment, and SSH keys in files that exist only in memory.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from swarm.clock import timestamp
from swarm.errors import FailedPrecondition
from swarm.host.process import Completed, run
from swarm.specs.backups import SFTP, WRONG_PASSWORD, credentials, kept
from swarm.v1.control_pb2 import Backup, BackupRepository

LOOK_TIMEOUT = 120.0  # seconds for commands that move no data
DATA_TIMEOUT = 24 * 3600.0
MAX_COMPLAINT = 300  # characters
_NO_REPOSITORY = b"Is there a repository at"
_SSH = (
    "ssh -F none -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=yes -o GlobalKnownHostsFile=none "
    "-o UpdateHostKeys=no -o HostKeyAlias=backups -o ConnectTimeout=30 -o ServerAliveInterval=30 -o LogLevel=ERROR"
)


class Restic:
    """One repository. All methods raise SwarmError."""

    def __init__(self, repository: BackupRepository) -> None:
        self._plan = repository.plan
        self._credentials = credentials(repository.plan, repository.secret)
        self._path = f"volumes/{repository.volume}" if repository.volume else "swarm"
        self._ours = f"--host={repository.cluster_id}"

    async def prepare(self) -> None:
        """Creates the repository if there is none, and removes the locks of backups that were killed."""
        done = await self._run("unlock", check=False)
        if _NO_REPOSITORY in done.stderr:
            await self._run("init")
        else:
            self._check(done)

    async def back_up(self, path: Path, at: float) -> Backup:
        """Stores a file or directory under its last name. `at`: the moment that it shows, in seconds since the epoch."""
        time = f"--time={datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S}"
        done = await self._run("backup", "--json", self._ours, time, path.name, cwd=path.parent, timeout=DATA_TIMEOUT)
        return Backup(id=json.loads(done.text.splitlines()[-1])["snapshot_id"], contents_at=timestamp(int(at)))

    async def remove_old(self) -> None:
        """Applies the retention. Backups that another swarm made stay."""
        keep = (f"--keep-{key}={number}" for key, number in kept(self._plan).items())
        await self._run("forget", "--prune", self._ours, "--group-by=host", *keep, timeout=DATA_TIMEOUT)

    async def backups(self) -> list[Backup]:
        """The oldest first."""
        listed = json.loads((await self._run("snapshots", "--json", "--no-lock")).stdout) or ()
        found = sorted((datetime.fromisoformat(each["time"]).timestamp(), each["short_id"]) for each in listed)
        return [Backup(id=id_, contents_at=timestamp(at)) for at, id_ in found]

    async def restore(self, backup_id: str, directory: Path) -> None:
        """Puts what `back_up` stored into `directory`."""
        await self._run("restore", "--no-lock", f"--target={directory}", "--", backup_id, timeout=DATA_TIMEOUT)

    async def _run(
        self, *words: str, check: bool = True, cwd: Path | None = None, timeout: float = LOOK_TIMEOUT
    ) -> Completed:
        target, variables = self._plan.target, self._credentials.variables
        # restic would create the directory, and so hide that a disk is not mounted.
        if target.startswith("/") and not await asyncio.to_thread(os.path.isdir, target):
            raise FailedPrecondition(f"there is no directory {target}; create or mount it")
        options = ["--quiet", "--no-cache"]
        with ExitStack() as files:
            if sftp := SFTP.fullmatch(target):
                key = files.enter_context(_in_memory(self._credentials.private_key))
                hosts = files.enter_context(_in_memory(f"backups {variables['SSH_HOST_KEY']}\n"))
                server = f"-p {sftp['port'] or 22} -l {sftp['user']} {sftp['host']}"
                ssh = f"{_SSH} -i {key} -o UserKnownHostsFile={hosts} {server} -s sftp"  # SFTP allows only plain words
                # Some servers send no exit status, which restic takes for a failure. Real ones show in the protocol.
                options += ["-o", f"sftp.command=sh -c '{ssh} || true'"]
                target = f"sftp:{sftp['host']}:{sftp['path']}"
            environment = {**variables, "RESTIC_REPOSITORY": f"{target.rstrip('/')}/{self._path}", "TZ": "UTC"}
            done = await run(["restic", *options, *words], env=environment, cwd=cwd, timeout=timeout, check=False)
        if check:
            self._check(done)
        return done

    def _check(self, done: Completed) -> None:
        if done.exit_code != 0:
            lines = done.stderr.decode(errors="replace").strip().splitlines() or [f"exit code {done.exit_code}"]
            of_ssh = [line for line in lines if line.startswith("subprocess sh: ")]
            reason = of_ssh[-1] if of_ssh else next((line for line in lines if line.startswith("Fatal: ")), lines[0])
            reason = reason.removeprefix("Fatal: ").removeprefix("subprocess sh: ")
            if "unable to start the sftp session" in reason:  # restic does not always pass on what ssh said
                reason = "ssh cannot log in; check the address, the user and both keys"
            elif WRONG_PASSWORD in reason:
                reason += f"; put the earlier RESTIC_PASSWORD back: swarmctl secret rotate {self._plan.secret} FILE"
            raise FailedPrecondition(f"{self._plan.target}: {reason[:MAX_COMPLAINT]}")


@contextmanager
def _in_memory(content: str) -> Iterator[str]:
    """The path of a file that only our user can read."""
    with os.fdopen(os.memfd_create("backups"), "w") as stream:
        os.fchmod(stream.fileno(), 0o600)
        stream.write(content)
        stream.flush()
        yield f"/proc/{os.getpid()}/fd/{stream.fileno()}"
