"""Updates the *workspace*, the file system with a repository's checkout and Git data, to a new commit.

If the fetch fails or space runs out, it empties the workspace. If that held data of earlier polls, it then tries once more.
"""

import errno
import sys
from pathlib import Path
from typing import Any

from swarm.host.durable import syncfs

from orchestrator.features.delivery.sources.confined import lfs
from orchestrator.features.delivery.sources.confined.checkouts import Checkout, FetchFailed, empty_directory
from orchestrator.features.delivery.sources.confined.limits import CACHE, FILES
from orchestrator.features.delivery.sources.confined.programs import (
    CommitRefused,
    CommitTooLarge,
    Credentials,
    RepositoryUnreadable,
)
from orchestrator.features.delivery.sources.confined.remotes import parse_remote


def update_workspace(job: dict[str, Any], credentials: Credentials, ref: str, head: str) -> dict[str, str]:
    """Checks the newest commit out into the workspace, and returns the fields of the poll's result.

    If the commit can never be checked out, the field `refusal` says why. Raises RepositoryUnreadable if Git or a download
    fails. After a disk error the workspace may be damaged, so the process exits with an error."""
    result = {"commit": head}
    try:
        is_reused = any(Path(CACHE).iterdir())
        try:
            _fetch_and_check_out(job, credentials, ref, result)
        except CommitTooLarge, FetchFailed:
            _empty_workspace()
            if not is_reused:
                raise
            _fetch_and_check_out(job, credentials, ref, result)
    except CommitRefused as refusal:
        result |= {"tree": result["commit"], "refusal": str(refusal)}
    except OSError as error:
        sys.exit(f"the leader cannot write the checkout to its disk: {error.strerror}")
    finally:
        # The workspace is a sparse file. Only a sync tells whether the disk below it has taken what was written.
        try:
            syncfs(Path(FILES))
        except OSError:
            sys.exit("the leader cannot write the checkout to its disk; check whether the disk is full")
    return result


def _fetch_and_check_out(job: dict[str, Any], credentials: Credentials, ref: str, result: dict[str, str]) -> None:
    """Fetches and writes the commit. It fills `result` step by step, so that the commit's id is there even after an error."""
    if (remote := parse_remote(job["url"])) is None:
        raise RepositoryUnreadable("its URL names no server")
    try:
        checkout = Checkout(remote, credentials, result["commit"], Path(), is_partial=bool(job["path"]))
        result["subject"] = checkout.fetch(ref)
        result["commit"] = checkout.commit
        result["tree"] = checkout.write(job["path"])
    except OSError as error:
        if error.errno == errno.ENOSPC:
            raise CommitTooLarge from None
        raise
    lfs.remove_unused_cached_files()


def _empty_workspace() -> None:
    for directory in (CACHE, FILES):
        empty_directory(Path(directory))
