"""`python -m orchestrator.features.delivery.sources.confined.fetching` polls a repository from within a sandbox.

It reads a job from its input, and prints the poll's result; both are JSON. The job's `known_commit` is the commit that the
last poll found. If the branch now has another commit, and a file system is mounted at WORKSPACE, the program checks the commit
out there, without `.git`. The job's `path` may limit the checkout to one directory of the repository.
"""

import json
import sys
from pathlib import Path
from typing import Any

from orchestrator.features.delivery.sources.confined.limits import WORKSPACE
from orchestrator.features.delivery.sources.confined.programs import (
    KNOWN_HOSTS,
    Credentials,
    RepositoryUnreadable,
    configure_git,
    run,
)

_MAX_TEXTS = {"subject": 300, "error": 800, "refusal": 800}  # characters that a server or a commit chooses
_MAX_KNOWN_HOSTS = 8192  # characters


def _resolve_ref(url: str, branch: str) -> tuple[str, str]:
    """Asks the server for the branch or tag.

    Returns its full ref name and its commit. Raises RepositoryUnreadable if it does not exist."""
    refs = ["HEAD"]
    if branch:
        refs = [f"refs/heads/{branch}", f"refs/tags/{branch}", branch, f"refs/heads/{branch.removeprefix('origin/')}"]
    listed = run("git", "ls-remote", "--", url, *refs, *(f"{ref}^{{}}" for ref in refs))
    commits = {line.partition("\t")[2]: line.partition("\t")[0] for line in listed.splitlines()}
    for ref in refs:
        if ref in commits:
            return ref, commits.get(f"{ref}^{{}}", commits[ref])  # an annotated tag has an id of its own
    raise RepositoryUnreadable(
        f'it has no branch or tag "{branch}"; choose another with `source update --branch`'
        if branch
        else "it has no default branch; push a first commit, or choose a branch with `source update --branch`"
    )


def _poll_repository(job: dict[str, Any], credentials: Credentials) -> dict[str, str]:
    ref, head = _resolve_ref(job["url"], job["branch"])
    if head == job["known_commit"] or not Path(WORKSPACE).exists():
        return {"commit": head}
    from orchestrator.features.delivery.sources.confined.updating import update_workspace  # most polls do not need it

    return update_workspace(job, credentials, ref, head)


def _as_printable_line(text: str) -> str:
    return " ".join("".join(each if each.isprintable() else " " for each in text).split())


def main() -> None:
    job = json.load(sys.stdin)
    try:
        result = _poll_repository(job, configure_git(job))
    except RepositoryUnreadable as error:
        result = {"error": str(error).replace(job["password"], "***") if job["password"] else str(error)}
    for name, limit in _MAX_TEXTS.items():
        result[name] = _as_printable_line(result.get(name, ""))[:limit]
    json.dump({**result, "known_hosts": KNOWN_HOSTS.read_text()[:_MAX_KNOWN_HOSTS].strip()}, sys.stdout)


if __name__ == "__main__":
    main()
