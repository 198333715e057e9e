"""Shows what the leader does with a release. The release does not depend on this client."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import typer
from swarm.basics.errors import DeadlineExceeded, NotFound, SwarmError, Unavailable, kind_named
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.progress import last_lines
from orchestrator.cli.progress import wait as progress
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.progress.stopping_tasks import finishing_tasks
from orchestrator.cli.progress.turns import Turns
from orchestrator.client.failover import Outage
from orchestrator.stacks.states import has_failed, has_served, is_finished
from orchestrator.wording import words

DATA_STAYS = "No job ran again and no volume changed, so migrations stay applied."
_JOBS_STAY = "No job ran again, so the migrations that jobs have made stay applied."  # a snapshot may have returned
JOB_POLL = 2.0  # seconds between two looks at the job that a release waits for
STOP_POLL = 5.0  # seconds between two looks at the stopping tasks, while a release shows no other progress


class Deadline:
    """--wait-timeout, for all services of a stack together."""

    def __init__(self, flags: WaitFlags) -> None:
        self._seconds = None if flags.detach else wait_seconds(flags)
        self._at = None if self._seconds is None else time.monotonic() + self._seconds

    def left(self, awaited: str) -> float | None:
        """The seconds that are left, or None without a timeout. Raises DeadlineExceeded."""
        left = None if self._at is None else math.ceil(self._at - time.monotonic())
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                f"timed out after {words.duration(self._seconds or 0)} while waiting for {awaited}; "
                "it continues in the background"
            )
        return left


class Follower:
    """Follows a release, and shows its progress. Its methods raise a SwarmError or exit if the release fails.

    `observe` gets each state of the release, and of its rollbacks."""

    def __init__(
        self,
        managers: Managers,
        begun: control.ReleaseProgress,
        flags: WaitFlags,
        observe: Callable[[stacks.Release], None] = lambda _: None,
    ) -> None:
        self._observe = observe
        self._managers, self._begun, self._flags, self._deadline = managers, begun, flags, Deadline(flags)
        self._release = stacks.Release()
        self._errors: dict[str, SwarmError] = {}  # those that were printed, by service
        self._shown_stops: set[str] = set()
        self._show(begun.release)

    def until_written(self) -> None:
        self._until(lambda release: release.state != stacks.RELEASE_STATE_PENDING or self._is_left_waiting(release))
        if has_failed(self._release) and not self._release.failed_service:
            self._report()

    def roles(self) -> list[tuple[str, str]]:
        """The changed services that write data. Each comes with the reason why it is a database, or not."""
        return [(each.name, each.role) for each in self._release.services if each.role]

    def until_finished(self) -> None:
        """Waits until the release has finished, and reports its outcome.

        With --detach it waits only for what the release removes at once."""
        if self._flags.detach:
            self._until(
                lambda release: release.pruning != stacks.PRUNING_WHEN_WRITTEN or self._is_left_waiting(release)
            )
            if not has_failed(self._release):
                self._report()
            return
        try:
            turns = Turns(filter(self._needs_wait, self._release.services))
            for entry in turns:
                if not self._is_replaced():
                    self._wait_for(entry, turns)
            self._until(is_finished)
            self._report()
        except KeyboardInterrupt:
            name = self._release.stack
            output.note(f"Stopped waiting; release {self._release.number} of stack {name} continues in the background.")
            output.note(f"`swarmctl stack history {name}` shows its outcome.")
            raise

    def _is_left_waiting(self, release: stacks.Release) -> bool:
        """Whether to stop following a release that waits for a job.

        With --detach the command does not wait for one, because it may take hours."""
        return self._flags.detach and bool(release.awaited)

    def _is_replaced(self) -> bool:
        return self._release.state in (stacks.RELEASE_STATE_ROLLED_BACK, stacks.RELEASE_STATE_SUPERSEDED)

    def _known_outcome(self, entry: stacks.ReleasedService) -> control.ServiceProgress | None:
        return next((each for each in self._begun.converged if each.summary.service.id == entry.id), None)

    def _needs_wait(self, entry: stacks.ReleasedService) -> bool:
        """False for a service that is unchanged, and runs."""
        return self._known_outcome(entry) is None or (entry.decides and self._begun.is_new)

    def _wait_for(self, entry: stacks.ReleasedService, turns: Turns[stacks.ReleasedService]) -> None:
        service = types.Service(id=entry.id, spec=types.ServiceSpec(name=entry.name), update_status=entry.before)
        service.meta.version = self._release.meta.created_index
        left = self._deadline.left(f"service {entry.name}")
        if not self._flags.quiet:
            output.line(f"Waiting for service {entry.name}")
        try:
            progress.wait(
                self._managers,
                service,
                quiet=self._flags.quiet,
                timeout=left,
                known=self._known_outcome(entry),
                explains=False,
                release=self._release.number,
                turns=turns,
            )
        except progress.AwaitsUser:
            raise  # the release has no outcome until then
        except progress.RouteClosed as error:
            self._print_error(entry.name, error)
        except progress.Overtaken:
            self._watch(lambda _: True, None)  # the release reports it
        except (DeadlineExceeded, NotFound) as error:
            self._watch(lambda _: True, None)
            # Otherwise this service may only have followed the one that failed, or it returns to what worked.
            if not (self._is_replaced() or entry.worked_revision_id):
                self._print_error(entry.name, error)

    def _print_error(self, service: str, error: SwarmError) -> None:
        if service and not self._flags.quiet:
            last_lines.of_failure(self._managers, service, self._release.meta.created_index)
        output.note(f"Error: {error}")
        self._errors[service] = error

    def _report(self) -> None:
        release = self._release
        error = kind_named(release.error_kind)(release.error)
        if release.state == stacks.RELEASE_STATE_SUPERSEDED:
            raise type(error)(f"release {release.number} of stack {release.stack} was superseded: {error}")
        if release.error and release.failed_service not in self._errors:
            self._print_error(release.failed_service, error)
        if release.state == stacks.RELEASE_STATE_ROLLED_BACK:
            self._follow_rollback()
        elif has_served(release):
            self._note_what_stays()
        if first := next(iter(self._errors.values()), None):
            raise typer.Exit(first.exit_code) from first

    def _note_what_stays(self) -> None:
        """Explains the failure if the command fails because of services that the release did not change."""
        release = self._release
        broken = [name for name, error in self._errors.items() if not isinstance(error, progress.RouteClosed)]
        changed = [each.name for each in release.services if each.decides and each.name not in self._errors]
        if broken and changed:
            output.note(f"Release {release.number} has updated {some_of(changed)}, and that stays.")
            output.note(f"Nothing rolls back, because the release did not change {some_of(broken)}.")

    def _follow_rollback(self) -> None:
        """Follows the rollback of a failed release, and the next one if it breaks a service."""
        name, is_own_rollback = self._release.stack, bool(self._release.restores)
        if not is_own_rollback:
            output.note(f"Release {self._release.number} failed, so stack {name} rolls back.")
        if self._flags.detach:
            return
        while self._release.state == stacks.RELEASE_STATE_ROLLED_BACK:
            number = self._release.undone_by or self._release.number + 1
            self._release = stacks.Release(stack=name, number=number, state=stacks.RELEASE_STATE_PENDING)
            self._until(is_finished)
            if self._release.error:
                output.note(f"Error: the rollback did not finish: {self._release.error}")
        if has_served(self._release):
            but = f", except for {some_of(list(self._release.kept))}" if self._release.kept else ""
            output.note(f"Stack {name} runs release {self._release.restores} again{but}.")
            output.note(_JOBS_STAY)

    def _until(self, is_reached: Callable[[stacks.Release], bool]) -> None:
        while not is_reached(self._release):
            left = self._deadline.left(f"release {self._release.number}")
            if job := _awaited_job(self._release):
                progress.check_awaits_no_user(self._managers, job)
            poll = JOB_POLL if job else STOP_POLL
            try:
                self._watch(partial(_is_news, is_reached, job), min(left or poll, poll))
            except DeadlineExceeded:
                self._show_stops()

    def _show_stops(self) -> None:
        if self._flags.quiet:
            return
        with suppress(SwarmError):  # the watch of the release reports an outage
            for line in finishing_tasks(self._managers, self._release.stack):
                if line not in self._shown_stops:
                    self._shown_stops.add(line)
                    output.note(line)

    def _watch(self, is_reached: Callable[[stacks.Release], bool], timeout: float | None) -> None:
        request = control.WatchReleaseRequest(stack=self._release.stack, number=self._release.number)
        outage = Outage(progress.Timeouts().outage)
        while True:
            try:
                for release in self._managers.stream(lambda stub: stub.WatchRelease, lambda: request, timeout=timeout):
                    outage.recovered()
                    self._show(release)
                    if is_reached(release):
                        break
                return
            except Unavailable as error:
                final = Unavailable(
                    f"{error}; release {request.number} is in the swarm and continues in the background"
                )
                time.sleep(outage.retry_delay(final))

    def _show(self, release: stacks.Release) -> None:
        known, self._release = self._release, release
        self._observe(release)
        is_own = release.number == self._begun.release.number
        if is_own and known.number and not self._begun.is_new:
            return  # these are the lines of an earlier command
        if is_own:
            for line in release.steps[len(known.steps) :]:
                output.line(line)
        show_warnings(release.warnings[len(known.warnings) :])


def _awaited_job(release: stacks.Release) -> str:
    return release.awaited[-1] if release.awaited and release.state == stacks.RELEASE_STATE_PENDING else ""


def _is_news(is_reached: Callable[[stacks.Release], bool], job: str, release: stacks.Release) -> bool:
    return is_reached(release) or _awaited_job(release) != job
