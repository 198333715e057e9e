"""Fetches the swarm's state from its scheduled backups, on a host that is in no swarm."""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound, SwarmError
from swarm.host.restic import Restic
from swarm.specs.storage.backup_sets import PARTIAL
from swarm.specs.storage.backups import check_plan
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.types_pb2 import BackupPlan

from orchestrator.cli.formatting import output
from orchestrator.wording import words

PLACE = "/var/tmp"  # the images may be too large for /tmp, which is often in memory


@contextmanager
def fetched_snapshot(target: str, secret: Path) -> Iterator[tuple[Path, Path | None]]:
    """The latest snapshot and, if that lacks images, the newest complete one. Each has its images beside it.

    Only this user can read them, until the context removes them."""
    plan = BackupPlan(target=target, secret=str(secret))
    check_plan(plan)
    try:
        restic = Restic(BackupRepository(plan=plan, secret=secret.read_bytes()))
    except OSError as error:
        raise InvalidArgument(f"{secret} cannot be read: {error.strerror}") from error
    if not (backups := asyncio.run(restic.backups())):
        raise NotFound(f"{target} has no backup of a swarm; name the `--backup-to` of `swarm update`")
    with tempfile.TemporaryDirectory(prefix="swarm-restore-", dir=PLACE) as directory:
        latest, earlier = _fetch(restic, backups[-1], Path(directory)), None
        if PARTIAL in backups[-1].tags:
            output.note("Warning: this backup lacks images, so some services may need a new build.")
            if complete := [each for each in backups if PARTIAL not in each.tags]:
                try:
                    earlier = _fetch(restic, complete[-1], Path(directory, "earlier"), "the images of the backup")
                except SwarmError as error:
                    output.note(f"Warning: they cannot be fetched: {error}")
        yield latest, earlier


def _fetch(restic: Restic, backup: Backup, directory: Path, what: str = "the backup") -> Path:
    at = backup.contents_at
    output.note(f"Fetching {what} of {at.ToJsonString()} ({words.ago(output.since(at))})")
    asyncio.run(restic.restore(backup.id, directory))
    return directory / "snapshot"
