"""Keeps the results of all runs by commit, so that a run can be resumed and flaky tests show.

A commit's directory has the outcomes of its tests, oldest first, and a marker file for each part that has passed.
"""

import hashlib
import json
import subprocess
import uuid
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path

from tests import GIT

FAILED = "failed"


@dataclass(frozen=True)
class Result:
    test: str  # its id, as pytest takes it
    outcome: str  # passed, skipped or failed
    seconds: float  # with its fixtures
    part: str  # other parts may run at the same time


@dataclass(frozen=True)
class Results:
    directory: Path

    @staticmethod
    def of_checkout() -> Results:
        """Those of the files as they are now. Each state of uncommitted changes has its own."""
        try:
            name = _git("rev-parse", "--short=12", "HEAD").strip()
            if changed := changed_files("HEAD"):
                contents = [(path, Path(path).is_file() and Path(path).read_bytes()) for path in changed]
                name += f"+{hashlib.sha256(repr(contents).encode()).hexdigest()[:8]}"
        except subprocess.CalledProcessError:  # without Git, nothing says that the files are the same
            name = uuid.uuid4().hex[:12]
        directory = Path("build/test-results", name)
        directory.mkdir(parents=True, exist_ok=True)
        return Results(directory)

    def add(self, result: Result) -> None:
        with (self.directory / "tests.jsonl").open("a") as file:
            print(json.dumps(asdict(result)), file=file)

    def read(self) -> list[Result]:
        file = self.directory / "tests.jsonl"
        return [Result(**json.loads(line)) for line in file.read_text().splitlines()] if file.exists() else []

    def has_passed(self, part: str) -> bool:
        return (self.directory / f"{part}.passed").exists()

    def set_passed(self, part: str, passed: bool) -> None:
        marker = self.directory / f"{part}.passed"
        if passed:
            marker.touch()
        else:
            marker.unlink(missing_ok=True)


def done(results: Iterable[Result]) -> set[str]:
    """The tests whose latest run did not fail."""
    latest = {result.test: result.outcome for result in results}
    return {test for test, outcome in latest.items() if outcome != FAILED}


def flaky(results: list[Result]) -> set[str]:
    """The tests that failed, and then passed."""
    return done(results) & {result.test for result in results if result.outcome == FAILED}


def changed_files(base: str) -> list[str]:
    """The files that differ from the last commit that HEAD shares with `base`, also new ones."""
    changed = _git("diff", "-z", "--name-only", "--no-renames", "--merge-base", base)
    new = _git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(filter(None, (changed + new).split("\0")))


def _git(*arguments: str) -> str:
    return subprocess.run([*GIT, *arguments], capture_output=True, text=True, timeout=60, check=True).stdout
