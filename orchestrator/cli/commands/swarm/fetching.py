"""Fetches the swarm's state from its scheduled backups, on a host that is in no swarm."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.host.restic import Restic
from swarm.specs.storage.backups import check_plan
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.types_pb2 import BackupPlan

from orchestrator.cli.formatting import output
from orchestrator.wording import words

PLACE = "/var/tmp"  # the images may be too large for /tmp, which is often in memory


@contextmanager
def fetched_snapshot(target: str, secret: Path) -> Iterator[Path]:
    """The latest snapshot, with its images beside it. Only this user can read it, until the context removes it."""
    plan = BackupPlan(target=target, secret=str(secret))
    check_plan(plan)
    try:
        restic = Restic(BackupRepository(plan=plan, secret=secret.read_bytes()))
    except OSError as error:
        raise InvalidArgument(f"{secret} cannot be read: {error.strerror}") from error
    if not (backups := asyncio.run(restic.backups())):
        raise NotFound(f"{target} has no backup of a swarm; name the `--backup-to` of `swarm update`")
    at = backups[-1].contents_at
    output.note(f"Fetching the backup of {at.ToJsonString()} ({words.ago(output.since(at))})")
    with tempfile.TemporaryDirectory(prefix="swarm-restore-", dir=PLACE) as directory:
        asyncio.run(restic.restore(backups[-1].id, Path(directory)))
        yield Path(directory, "snapshot")
