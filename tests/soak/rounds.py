"""Plays a round: starts its operations, injects and heals its faults, and hands the facts to `judging`."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from swarm.errors import SwarmError

from tests.soak import faults, judging, observing, usage
from tests.soak.clients import ENTRANCES, Clients
from tests.soak.facts import Ack, Usage
from tests.soak.operations import Attempt, Operations
from tests.soak.plan import LEDGER, MANAGERS, Change, Fault, Kind, Round, aimed
from tests.soak.projects import Projects
from tests.support import daemon_logs
from tests.support.lab import CommandFailed, TestLab
from tests.support.waiting import eventually

# Seconds. Only a failing round waits this long, so they are generous enough for a very busy machine.
CONVERGENCE = 300.0
NOTICE = 90.0  # until `status` names an outage
FORGETTING = 180.0  # until `status` drops a problem
LONG_HOLD = 10  # a shorter fault is over before `status` can know of it
MIGRATION_HOLD = 3.0  # for which a migration continues to run during the faults


class Stuck(Exception):
    """The swarm did not converge, so further rounds would prove nothing."""


@dataclass
class Report:
    """What happened in a round."""

    summary: list[str] = field(default_factory=list)  # the parts of its line
    steps: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)

    def step(self, text: str) -> None:
        self.steps.append(f"{time.strftime('%H:%M:%S')} {text}")


class Soak:
    """What lasts from round to round. Between two rounds the swarm has converged, and `_view` shows it."""

    def __init__(self, lab: TestLab, projects: Projects, operations: Operations, clients: Clients) -> None:
        self._lab, self._projects, self._operations, self._clients = lab, projects, operations, clients
        self._lost: set[Ack] = set()  # in earlier rounds
        self._long_outages: Counter[str] = Counter()  # by node; each may have caused a failover
        self._untrue: set[str] = set()  # what `status` said wrongly before; no later round waits for it again
        self.samples: list[Usage] = []
        self.played = self.overlapped = self.outages_named = 0

    @property
    def lost_writes(self) -> int:
        return len(self._lost)

    def begin(self) -> None:
        self._converge(recent_write=1)
        self.samples.append(usage.measure(self._lab, self._operations.builds))

    def play(self, round_: Round, report: Report) -> None:
        """Raises Stuck. `report` then has what happened so far."""
        self.played += 1
        before = self._view
        primary = next(each.node for each in before.containers if each.role == "writer")
        writer = next(name for name in before.services if name.startswith(LEDGER)).partition("_")[2]
        chosen = aimed(round_, eventually(self._lab.leader), primary)
        named = "blackout" if round_.is_blackout else " + ".join(map(str, chosen))
        report.summary.append(f"{' + '.join(map(str, round_.operations))} under {named} for {round_.hold} s")
        report.step(f"{report.summary[0]}; the writer is {writer} on {primary}")

        attempts = [self._operations.prepare(round_, each, writer, primary) for each in round_.operations]
        for attempt in attempts:
            self._operations.start(attempt)
        self._await_moment(round_, attempts)
        outages = self._suffer(round_, chosen, attempts, report)
        healed = time.monotonic()
        self._finish(attempts, report)
        self._converge(recent_write=self._clients.acks[-1].number)
        report.summary.append(f"converged after {time.monotonic() - healed:.0f} s")
        report.step(f"converged: {self._view.containers}")

        expected = {judging.STACK_OF[each.role]: each.version for each in before.containers}
        expected |= {each.operation.stack: each.version for each in attempts if _should_serve(each)}
        migrations = self._projects.migrations(*(each.version + end for each in attempts for end in ("", "-overtaken")))
        self._long_outages.update(node for node, seconds in outages.items() if seconds >= judging.FAILOVER)
        report.violations += judging.releases(
            self._view.releases, self._operations.bad_releases, self._operations.overtaken
        )
        report.violations += judging.versions(self._view.containers, expected)
        report.violations += judging.migrations(migrations, outages)
        report.violations += judging.duplicates(observing.earlier_volumes(self._lab), self._long_outages)
        self._check_writes(before.copied, outages, report)
        self._check_status(report)
        self.samples.append(usage.measure(self._lab, self._operations.builds))
        report.violations += judging.growth(self.samples)

    def watched(self) -> list[str]:
        """The violations that can happen at any moment, also in a round that gets stuck."""
        return [
            *judging.writers(self._clients.sightings.copy()),
            *judging.responses(self._clients.versions.copy(), self._operations.bad_versions),
            *(f"a daemon logged an error: {error}" for error in daemon_logs.new_errors()),
        ]

    def _await_moment(self, round_: Round, attempts: Sequence[Attempt]) -> None:
        """Builds take longer on a busy machine, so a delay alone would not find the release."""
        first = attempts[0]
        if round_.after_submission and first.operation.change != Change.MOVE:
            eventually(lambda: first.client.done() or self._operations.release_of(first), timeout=CONVERGENCE)
        time.sleep(round_.delay)

    def _suffer(
        self, round_: Round, chosen: Sequence[Fault], attempts: Sequence[Attempt], report: Report
    ) -> dict[str, float]:
        """Returns for how many seconds, at most, the swarm has lost each node that was hit."""
        report.violations += self.watched()  # a power cut takes the end of the logs
        began = time.monotonic()
        if all(attempt.client.done() for attempt in attempts):
            report.summary.append("no overlap")
        else:
            self.overlapped += 1
        report.step("injecting")
        faults.inject(self._lab, chosen)
        time.sleep(min(round_.hold, MIGRATION_HOLD))
        self._projects.hold.unlink(missing_ok=True)
        time.sleep(max(round_.hold - MIGRATION_HOLD, 0))
        if round_.hold >= LONG_HOLD:
            self._check_outages(chosen, report)
        report.step("healing")
        faults.heal(self._lab, chosen)
        self._lab.wait_ready(timeout=CONVERGENCE)
        return {fault.target: time.monotonic() - began for fault in chosen if fault.kind.hits_node}

    def _finish(self, attempts: Sequence[Attempt], report: Report) -> None:
        """Waits for the clients. Like a user, it deploys again if a fault kept a release from being submitted."""
        for attempt in attempts:
            self._collect(attempt, report)
        for attempt in attempts:
            if attempt.operation.change != Change.MOVE and not self._operations.release_of(attempt):
                self._converge(recent_write=0)
                self._operations.start(attempt)
                self._collect(attempt, report)
                if not self._operations.release_of(attempt):
                    error = attempt.client.result().output.strip().rpartition("\n")[2]
                    report.violations.append(f"{attempt.operation} makes no release, also without faults: {error}")

    def _collect(self, attempt: Attempt, report: Report) -> None:
        ended = attempt.client.result()
        report.summary.append(f"{attempt.operation.stack} exit {ended.code}")
        report.step(f"swarmctl {' '.join(attempt.arguments)}: exit {ended.code}\n{ended.output}")
        report.violations += judging.client(attempt.operation, ended)

    def _converge(self, recent_write: int) -> None:
        def reasons() -> Iterable[str]:
            try:
                self._view = observing.view(self._lab, self._clients)
            except (CommandFailed, SwarmError) as error:
                return [f"the managers do not respond: {error}"]
            return judging.unsettled(self._view, recent_write)

        if left := _lasting(reasons, CONVERGENCE):
            raise Stuck(f"not converged after {CONVERGENCE:g} s: {'; '.join(left)}")

    def _check_outages(self, chosen: Sequence[Fault], report: Report) -> None:
        """Clients and `status` use only hosts without a fault."""
        hit = {fault.target for fault in chosen if fault.kind != Kind.KILL_MANAGER}
        manager = next(host for host in MANAGERS if host not in hit)

        def unreported() -> Iterable[str]:
            unreachable[:] = [
                stack
                for stack, hosts in ENTRANCES.items()
                if not any(self._clients.reaches(stack, host) for host in hosts if host not in hit)
            ]
            problems = observing.problems(self._lab, manager) if unreachable else []
            report.step(f"unreachable: {unreachable}; status of {manager}: {problems}")
            return judging.unreported(unreachable, problems)

        unreachable: list[str] = []
        if left := _lasting(unreported, NOTICE):
            report.violations += left
        else:
            self.outages_named += len(unreachable)

    def _check_writes(self, copied: frozenset[int], outages: dict[str, float], report: Report) -> None:
        acks = [ack for ack in self._clients.acks.copy() if ack not in self._lost]  # first, because writes continue
        primary, stored = eventually(self._clients.stored, timeout=CONVERGENCE)
        report.violations += judging.writes(acks, stored, copied, outages, primary)
        if lost := [ack for ack in acks if ack.number not in stored]:
            self._lost.update(lost)
            report.summary.append(f"{len(lost)} writes lost")
            report.step(f"the volume is on {primary}, without {lost}; outages: {outages}")

    def _check_status(self, report: Report) -> None:
        newest = {each.stack: each for each in reversed(self._view.releases) if each.is_deployment}
        rolled_back = [stack for stack, release in newest.items() if release.outcome not in judging.SERVED]

        def untrue() -> Iterable[str]:
            return set(judging.untrue(observing.problems(self._lab), rolled_back)) - self._untrue

        found = _lasting(untrue, FORGETTING)
        self._untrue.update(found)
        report.violations += found


def _should_serve(attempt: Attempt) -> bool:
    return not attempt.operation.change.is_bad and attempt.operation.change != Change.MOVE


def _lasting(check: Callable[[], Iterable[str]], timeout: float) -> list[str]:
    """Repeats a check until it finds nothing. Returns what it still finds after the timeout."""
    deadline = time.monotonic() + timeout
    while (found := list(check())) and time.monotonic() < deadline:
        time.sleep(2)
    return found
