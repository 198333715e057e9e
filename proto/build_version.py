"""The version of a build: the time of its commit, as YY.MMDD.HHMMSS in UTC. So each commit has a higher version than the
one before, and no manual version bump is needed.

Hatchling asks for it when it builds. In a checkout, ``./dev`` runs this file to write ``swarm/version.py``. An archive that
``git archive`` or GitHub made has no history, but its time in ``archive-time``. If there is neither (a plain copy, or
a host without git), the newest source file counts.
"""

import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("proto", "orchestrator", "agent")


def version(root: Path = ROOT) -> str:
    """The version of the sources below `root`."""
    at = time.gmtime(_commit_time(root) or _archive_time(root) or _newest_file(root))
    # Numbers without leading zeros, as PEP 440 and semantic versions want them
    return f"{at.tm_year % 100}.{at.tm_mon * 100 + at.tm_mday}.{at.tm_hour * 10000 + at.tm_min * 100 + at.tm_sec}"


def _commit_time(root: Path) -> int:
    """The time of the last commit, or 0 if `root` is no checkout or this host has no git."""
    if not (root / ".git").exists():  # a directory above may be a repository of something else
        return 0
    # git refuses the checkout of another user, but root often installs from one.
    command = ["git", "-c", f"safe.directory={root}", "-C", str(root), "log", "-1", "--format=%ct"]
    try:
        return int(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)
    except OSError, ValueError, subprocess.SubprocessError:
        return 0


def _archive_time(root: Path) -> int:
    """The commit time that git has written into its archive, or 0 if no such archive was unpacked here."""
    try:
        return int((root / "proto" / "archive-time").read_text())
    except OSError, ValueError:
        return 0


def _newest_file(root: Path) -> float:
    sources = (path for package in PACKAGES for path in (root / package).rglob("*.py") if path.name != "version.py")
    return max(path.stat().st_mtime for path in sources if not path.name.endswith(("_pb2.py", "_pb2_grpc.py")))


if __name__ == "__main__":
    target, text = ROOT / "proto" / "swarm" / "version.py", f'VERSION = "{version()}"\n'
    if not target.exists() or target.read_text() != text:
        target.write_text(text)
