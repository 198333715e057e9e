"""Runs restic, which encrypts backups, stores only what is new, and removes old ones.

Each volume has a repository of its own, TARGET/volumes/NAME, and the swarm's snapshots have TARGET/swarm. So backups never wait
for each other's locks. Passwords reach restic in its environment, and SSH keys in files that exist only in memory.

Without a cache, restic fetches each directory of each backup by itself. So commands that walk all backups of a volume get a
`cache`: a new directory, which the caller removes afterwards. They then fetch whole packs, and no old cache hides damage.
"""

import asyncio
import json
import logging
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition
from swarm.host import linux
from swarm.host.mount_table import read_mounts
from swarm.host.process import Completed, run
from swarm.host.restic_damage import first_complaint, signs_of_damage
from swarm.specs.storage.backup_sets import tag_of
from swarm.specs.storage.backups import SFTP, WRONG_PASSWORD, credentials, kept
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.types_pb2 import ReadBack

log = logging.getLogger(__name__)

METADATA_TIMEOUT = 120.0  # seconds for commands that move no data
DATA_TIMEOUT = 24 * 3600.0
MAX_ERROR_LENGTH = 300  # characters
# What a directory, an sftp server and S3 answer if the file is not there. Any other error says nothing about that.
_NO_REPOSITORY = re.compile(
    r"unable to open config file: .*(no such file or directory|file does not exist|specified (key|bucket) does not exist)"
)
# restic 0.18 retries for 15 minutes if it cannot open the repository, even if a key is wrong or the bucket does not exist yet.
_CANNOT_OPEN = re.compile(rb"^Stat\(<config/\w*>\) returned error, retrying after \S+ (.*)\n", re.MULTILINE)
# It also retries a lock that it cannot write, as with a key that may only read.
_CANNOT_LOCK = re.compile(rb"^Save\(<lock/\w*>\) returned error|unable to create lock in backend", re.MULTILINE)
_CANNOT_BEGIN = re.compile(_CANNOT_OPEN.pattern + b"|" + _CANNOT_LOCK.pattern, re.MULTILINE)
_ID_LENGTH = 8  # as restic lists them
_BUCKET_NOT_MADE = "client.MakeBucket"
_BUCKET_PAUSE = 1.0  # seconds
_LOCKED = "repository is already locked"
_INCOMPLETE = 3  # restic's exit code if it stored a backup without some files
_LINKS = "symbolic-links"  # in a backup, beside the directory
_SSH = (
    "ssh -F none -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=yes -o GlobalKnownHostsFile=none "
    "-o UpdateHostKeys=no -o HostKeyAlias=backups -o ConnectTimeout=30 -o ServerAliveInterval=30 -o LogLevel=ERROR"
)


class Restic:
    """One repository. All methods raise SwarmError."""

    def __init__(self, repository: BackupRepository) -> None:
        self._plan = repository.plan
        self._has_backups = repository.has_backups
        self._kept_sets = repository.kept_sets
        self._is_damaged = repository.is_damaged
        self._credentials = credentials(repository.plan, repository.secret)
        self._path = f"volumes/{repository.volume}" if repository.volume else "swarm"
        self._ours = f"--host={repository.cluster_id}"
        self._about_password = (  # a host outside a swarm reads the secret from a file
            f"put the earlier RESTIC_PASSWORD back: swarmctl secret rotate {self._plan.secret} FILE"
            if repository.cluster_id
            else f"correct RESTIC_PASSWORD in {self._plan.secret}"
        )

    async def prepare(self) -> None:
        """Creates the repository if there surely is none, and removes the locks of backups that were killed.

        `init` of restic 0.14 takes any error for a missing repository. It then overwrites the key of all backups."""
        done = await self._run("unlock", check=False)
        if not _NO_REPOSITORY.search(_errors(done)):
            self._check(done)
        elif self._has_backups or await asyncio.to_thread(self._has_keys):
            raise FailedPrecondition(
                f"{self._plan.target}: the repository with the earlier backups is missing; mount it or put it back, "
                f"or start a new one in an empty place: restic -r {shlex.quote(self._location())} init"
            )
        else:
            await self._create()

    async def back_up(self, path: Path, at: float, tags: Sequence[str] = (), beside: Sequence[str] = ()) -> Backup:
        """Stores a file or directory under its last name. Its parent is a scratch directory.

        `at`: the moment that it shows, in seconds since the epoch. `tags` have no commas. `beside`: the names
        of more files in the scratch directory."""
        time = f"--time={datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S}"
        words = (
            "backup",
            "--json",
            self._ours,
            time,
            *(f"--tag={tag}" for tag in tags),
            path.name,
            *beside,
            *await _note_links(path),
        )
        done = await self._run(*words, check=False, cwd=path.parent, timeout=DATA_TIMEOUT)
        if done.exit_code == _INCOMPLETE:  # it must not become `latest`
            await self._run("forget", _snapshot_id(done), check=False)
        self._check(done)
        return Backup(id=_snapshot_id(done), contents_at=timestamp(int(at)), tags=tags)

    async def remove_old(self, cache: Path | None = None) -> None:
        """Applies the retention, unless the repository is in use or damaged. Backups that another swarm made stay."""
        if self._is_damaged:
            return
        keep = [f"--keep-{key}={number}" for key, number in kept(self._plan).items()]
        keep += (f"--keep-tag={tag_of(each)}" for each in self._kept_sets)
        words = "forget", "--prune", self._ours, "--group-by=host", *keep
        done = await self._run(*words, check=False, cache=cache, timeout=DATA_TIMEOUT)
        if done.exit_code != 0 and _LOCKED in _errors(done):
            # The lock of a lost host expires by itself. Breaking it would do harm if that host is only cut off.
            log.warning("%s is locked, so old backups stay until the next backup", self._location())
        else:
            self._check(done)

    async def backups(self) -> list[Backup]:
        """The repository's backups, the oldest first."""
        listed = json.loads((await self._run("snapshots", "--json", "--no-lock")).stdout) or ()
        found = sorted(
            (datetime.fromisoformat(each["time"]).timestamp(), each["id"][:_ID_LENGTH], each.get("tags") or [])
            for each in listed
        )
        return [Backup(id=id_, contents_at=timestamp(at), tags=tags) for at, id_, tags in found]

    async def restore(self, backup_id: str, directory: Path) -> None:
        """Puts what `back_up` stored into `directory`. Before restic 0.15, holes need room until the restore ends.

        Its lock keeps `remove_old` from deleting what it reads, on whichever host that runs. If it gets no lock, it
        neither waits nor fails: the repository may be full or read-only, or have the lock of a lost host."""
        sparse = ("--sparse",) if b"--sparse" in (await run(["restic", "help", "restore"])).stdout else ()
        words = *sparse, f"--target={directory}", "--", backup_id
        done = await self._run("restore", *words, check=False, timeout=DATA_TIMEOUT, kill_on=_CANNOT_BEGIN)
        if done.exit_code != 0 and _CANNOT_LOCK.search(done.stderr):
            log.warning("%s cannot be locked, so the backup %s is read without a lock", self._location(), backup_id)
            done = await self._run("restore", "--no-lock", *words, check=False, timeout=DATA_TIMEOUT)
        self._check(done)
        try:
            await asyncio.to_thread(_repair_links, directory)
            if not sparse:
                await _dig_holes(directory)
        except (OSError, ValueError) as error:
            raise FailedPrecondition(f"the backup {backup_id} cannot be restored: {error}") from error

    async def read_back(self, part: int, parts: int, cache: Path | None = None) -> ReadBack.Damage.ValueType:
        """Checks the repository's structure, and reads one of `parts` shares of its data. Raises if it cannot tell.

        It takes no lock, so it never hinders a backup. But a concurrent prune then makes files seem to be missing. The next
        check no longer looks for those files, so a sign of damage counts only if two checks in a row report it."""
        words = "check", "--no-lock", f"--read-data-subset={part + 1}/{parts}"
        reports = []
        for _ in range(2):
            done = await self._run(*words, check=False, cache=cache, timeout=DATA_TIMEOUT)  # each check begins anew
            if done.exit_code == 0:
                return ReadBack.DAMAGE_NONE
            reports.append(_errors(done))
        signs = signs_of_damage(reports[0]) & signs_of_damage(reports[1])
        if any(each.absent_pack for each in signs):  # restic also says that of all packs if it could not list them
            packs = set((await self._run("list", "packs", "--no-lock", timeout=DATA_TIMEOUT)).text.split())
            signs = {each for each in signs if each.absent_pack not in packs}
        if signs:
            sign = min(signs)
            log.warning("%s is damaged: %s", self._location(), sign.line[:MAX_ERROR_LENGTH])
            return sign.damage
        if complaint := first_complaint(reports[1]):
            raise FailedPrecondition(f"{self._plan.target}: {complaint[:MAX_ERROR_LENGTH]}")
        raise self._failure(done)

    async def _create(self) -> None:
        if not self._credentials.password:
            raise FailedPrecondition(
                f'secret "{self._plan.secret}": RESTIC_PASSWORD is empty, or its file is broken UTF-16; '
                f"set one with `swarmctl secret rotate {self._plan.secret} FILE`"
            )
        done = await self._run("init", check=False)
        if _BUCKET_NOT_MADE in _errors(done):  # another volume of the set may be making it; nothing was written yet
            await asyncio.sleep(_BUCKET_PAUSE)
            done = await self._run("init", check=False)
        self._check(done)

    def _has_keys(self) -> bool:
        """Whether a directory holds a repository that has lost only its file `config`."""
        return self._plan.target.startswith("/") and any(Path(self._location(), "keys").glob("*"))

    def _location(self) -> str:
        """The repository as restic writes it. With a single slash, an sftp path would begin in the home directory."""
        target = self._plan.target
        if sftp := SFTP.fullmatch(target):
            target = f"{target[: sftp.start('path')]}/{sftp['path']}"
        return f"{target.rstrip('/')}/{self._path}"

    async def _run(
        self,
        *words: str,
        check: bool = True,
        cwd: Path | None = None,
        timeout: float = METADATA_TIMEOUT,
        cache: Path | None = None,
        kill_on: re.Pattern[bytes] = _CANNOT_OPEN,
    ) -> Completed:
        target, variables = self._plan.target, self._credentials.variables
        if target.startswith("/"):
            await _check_mounted(target)
        options = ["--quiet", f"--cache-dir={cache}" if cache else "--no-cache"]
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
            command = ["restic", *options, *words]
            for password in self._credentials.passwords:
                environment["RESTIC_PASSWORD"] = password
                done = await run(command, env=environment, cwd=cwd, timeout=timeout, check=False, kill_on=kill_on)
                if done.exit_code == 0 or WRONG_PASSWORD not in _errors(done):
                    break
        if check:
            self._check(done)
        return done

    def _check(self, done: Completed) -> None:
        if done.exit_code != 0:
            raise self._failure(done)

    def _failure(self, done: Completed) -> FailedPrecondition:
        lines = _errors(done).strip().splitlines() or [f"exit code {done.exit_code}"]
        of_ssh = [line for line in lines if line.startswith("subprocess sh: ")]
        reason = of_ssh[-1] if of_ssh else next((line for line in lines if line.startswith("Fatal: ")), lines[0])
        reason = reason.removeprefix("Fatal: ").removeprefix("subprocess sh: ")
        if "unable to start the sftp session" in reason:  # restic does not always pass on what ssh said
            reason = "ssh cannot log in; check the address, the user and both keys"
        elif WRONG_PASSWORD in reason:
            reason += f"; {self._about_password}"
        elif skipped := [line for line in lines if line.startswith("ignoring error for ")]:
            reason = f"{reason}; the first: {skipped[0].removeprefix('ignoring error for ')}"
        elif any(_LOCKED in line for line in lines):
            reason += "; the lock of a host that was lost expires after 30 minutes"
        return FailedPrecondition(f"{self._plan.target}: {reason[:MAX_ERROR_LENGTH]}")


def _errors(done: Completed) -> str:
    """What restic wrote to stderr, in the same form for all its versions."""
    if retry := _CANNOT_OPEN.search(done.stderr):
        return f"Fatal: unable to open config file: {retry[1].decode(errors='replace')}"
    return "\n".join(map(_as_text, done.stderr.decode(errors="replace").splitlines()))


def _as_text(line: str) -> str:
    """The message in a line of restic's errors. With --json, new versions also write their errors as JSON."""
    try:
        report = json.loads(line)
        return str(report["message"] if "message" in report else report["error"]["message"])
    except ValueError, KeyError, TypeError:
        return line


def _snapshot_id(done: Completed) -> str:
    return str(json.loads(done.text.splitlines()[-1])["snapshot_id"])[:_ID_LENGTH]


async def _check_mounted(target: str) -> None:
    """Raises FailedPrecondition if backups to a directory would land on the wrong disk."""
    if not await asyncio.to_thread(os.path.isdir, target):  # restic would create it
        raise FailedPrecondition(f"there is no directory {target}; create or mount it")
    place = Path(await asyncio.to_thread(os.path.realpath, target))
    wanted = await _points_in_fstab() & {place, *place.parents[:-1]}
    if wanted and (missing := wanted - {Path(each.point) for each in read_mounts()}):
        raise FailedPrecondition(f"{target}: /etc/fstab lists {min(missing)}, but nothing is mounted there; mount it")


async def _points_in_fstab() -> set[Path]:
    done = await run(["findmnt", "--fstab", "--list", "--json", "--output=TARGET"], check=False)  # fails if it is empty
    listed = json.loads(os.fsdecode(done.stdout) or "{}").get("filesystems", ())
    return {Path(each["target"]) for each in listed if each["target"]}


async def _note_links(path: Path) -> list[str]:
    """Lists the symbolic links whose targets are not ASCII, in a file beside `path`. Returns its name, if there are any.

    Before 0.16, restic damages targets that are not UTF-8."""
    words = "find", path.name, "-lname", "*[! -~]*", "-printf", r"%p\0%l\0"
    found = (await run(words, cwd=path.parent, env={"LC_ALL": "C"}, timeout=DATA_TIMEOUT)).stdout
    if not found:
        return []
    path.with_name(_LINKS).write_bytes(found)
    return [_LINKS]


def _repair_links(directory: Path) -> None:
    """Gives links the targets that `_note_links` listed. Raises OSError or ValueError."""
    noted, root = directory / _LINKS, directory.resolve()
    if noted.is_symlink() or not noted.is_file():
        return
    words = os.fsdecode(noted.read_bytes()).split("\0")[:-1]
    noted.unlink()
    for name, target in zip(words[::2], words[1::2], strict=True):
        link = root / name
        if os.path.realpath(link.parent) != str(link.parent) or not link.is_relative_to(root):
            raise ValueError(f"its link {name!r} is outside of the volume")
        if os.readlink(link) != target:  # noqa: PTH115  a Path would drop a trailing slash
            with _keeping_times(link.parent), _keeping_times(link) as status:
                link.unlink()
                link.symlink_to(target)
                os.lchown(link, status.st_uid, status.st_gid)


async def _dig_holes(directory: Path) -> None:
    """Turns the zeros of large files into holes. Skips files with capabilities, which they would lose."""
    words = "find", str(directory), "-type", "f", "-size", "+1M", "-print0"
    for name in (await run(words, timeout=DATA_TIMEOUT)).stdout.split(b"\0")[:-1]:
        path = Path(os.fsdecode(name))
        if "security.capability" not in os.listxattr(path):
            with _keeping_times(path):
                await run(["fallocate", "--dig-holes", path], timeout=DATA_TIMEOUT, check=False)


@contextmanager
def _keeping_times(path: Path) -> Iterator[os.stat_result]:
    status = path.lstat()
    yield status
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


@contextmanager
def _in_memory(content: str) -> Iterator[str]:
    """The path of a file that only our user can read."""
    with os.fdopen(linux.memfd_create("backups"), "w") as stream:
        os.fchmod(stream.fileno(), 0o600)
        stream.write(content)
        stream.flush()
        yield f"/proc/{os.getpid()}/fd/{stream.fileno()}"
