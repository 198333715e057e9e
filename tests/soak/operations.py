"""Runs the clients that change the small stacks, and remembers what should come of them."""

import contextlib
import multiprocessing
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from tests.soak import album, observing
from tests.soak.facts import Ack, Exit, Release
from tests.soak.plan import ALBUM, BLOG, LEDGER, Change, Operation, Round
from tests.soak.projects import WRITER_PORTS, Projects
from tests.support.lab import TestLab
from tests.support.waiting import eventually

TIMEOUT = 600.0  # seconds for a client, including the faults
FIRST_VERSION = "v0"


@dataclass
class Attempt:
    operation: Operation
    version: str
    arguments: tuple[str, ...]
    after: int  # the number of the stack's newest release before it
    client: Future[Exit] | None = None
    around_backup: tuple[Ack, Ack] | None = None  # of a restore: the uploads before and after its backup


class Operations:
    def __init__(self, lab: TestLab, projects: Projects) -> None:
        self._lab, self._projects = lab, projects
        self._pool = ThreadPoolExecutor()
        self.builds = 0
        self.bad_versions: set[str] = set()
        self.bad_releases: set[tuple[str, int]] = set()
        self.overtaken: set[tuple[str, int]] = set()

    @contextlib.contextmanager
    def running(self, stacks: Sequence[str] = (BLOG, LEDGER)) -> Iterator[None]:
        """Deploys the stacks. Afterwards it kills the clients that still run."""
        try:
            if ALBUM in stacks:
                created = self._lab.run("secret", "create", album.SECRET, "-", stdin="RESTIC_PASSWORD=negatives\n")
                assert created.returncode == 0, created
            for stack in stacks:
                arguments = self._deployment(stack, FIRST_VERSION, Change.GOOD, next(iter(WRITER_PORTS)))
                self._lab.swarmctl(*arguments, timeout=TIMEOUT)
            yield
        finally:
            for client in multiprocessing.active_children():
                client.kill()
            self._pool.shutdown()

    def prepare(self, round_: Round, operation: Operation, writer: str, node: str) -> Attempt:
        """`writer` is the current name of the ledger's writer in its Compose file. `node` has the stack's volumes."""
        stack, change = operation.stack, operation.change
        version = f"v{round_.number}-{stack}"
        if change == Change.DURING_MIGRATION:
            self._start_migration(f"{version}-overtaken", writer)
        if change in (Change.RENAME, Change.CRASHING_RENAME):
            (writer,) = set(WRITER_PORTS) - {writer}
        if change.is_bad:
            self.bad_versions.add(version)
        if change == Change.MOVE:
            destination = [host.name for host in self._lab.layout.hosts if host.name != node][round_.destination]
            arguments = "service", "move", f"{stack}_{'web' if stack == ALBUM else writer}", destination
        elif change == Change.RESTORE:
            arguments = "stack", "restore", "--yes", stack
        else:
            arguments = self._deployment(stack, version, change, writer)
        return Attempt(operation, version, arguments, observing.releases(self._lab, stack)[0].number)

    def start(self, attempt: Attempt) -> None:
        attempt.client = self._pool.submit(run_client, self._lab, attempt.arguments)

    def release_of(self, attempt: Attempt) -> Release | None:
        """The release that the attempt has submitted so far. That of a bad change is remembered as bad."""
        for release in observing.releases(self._lab, attempt.operation.stack):
            if release.is_deployment and release.number > attempt.after:
                if attempt.operation.change.is_bad:
                    self.bad_releases.add((release.stack, release.number))
                return release
        return None

    def _start_migration(self, version: str, writer: str) -> None:
        """It runs until the round removes the file `hold`."""
        self._projects.hold.touch()
        self._lab.swarmctl(*self._deployment(BLOG, version, Change.GOOD, writer), "--detach", timeout=TIMEOUT)
        eventually(lambda: self._projects.migrations(version), timeout=TIMEOUT)
        self.overtaken.add((BLOG, observing.releases(self._lab, BLOG)[0].number))

    def _deployment(self, stack: str, version: str, change: Change, writer: str) -> tuple[str, ...]:
        self.builds += 1
        return self._projects.deployment(stack, version, change, writer)


def run_client(lab: TestLab, arguments: Sequence[str], node: str = "") -> Exit:
    try:
        done = lab.run(*arguments, node=node, timeout=TIMEOUT)
    except subprocess.TimeoutExpired:
        return Exit(None)
    return Exit(done.returncode, done.stdout + done.stderr)
