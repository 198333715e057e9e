"""The judge's seven rules. Each yields a trial for every occasion that put a promise to the test, and does no I/O."""

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence

from tests.soak.facts import Advised, Effect, Probe, Problem, Push, Reading, Span, Write
from tests.soak.promises import Promise, Trial

NOTICE = 30.0  # seconds for which `status` may miss an outage
HARMLESS = 5.0  # seconds for which advice may interrupt a client that worked
SHORT_GAP = 10.0  # seconds; after a longer gap, the lease of a volume may have ended
# These problems describe the last hour, in which the faults have really caused them.
HISTORY = {("node", "unstable"), ("service", "restarting")}
AFTER_BAD_RELEASE = {("service", "rolled-back"), ("service", "job-failed")}

Probes = Mapping[str, Sequence[Probe]]  # by client, the oldest first


def outages(probes: Sequence[Probe]) -> Iterator[Span]:
    """The times in which each request of one client failed."""
    for succeeded, group in itertools.groupby(probes, lambda probe: probe.succeeded):
        if not succeeded:
            failed = list(group)
            yield Span(failed[0].began, failed[-1].ended)


def longest_outage(probes: Sequence[Probe]) -> float:
    return max((each.seconds for each in outages(probes)), default=0.0)


def longest_pause(probes: Sequence[Probe]) -> float:
    """Between two responses. Unlike an outage, it also counts a request that waits and then succeeds."""
    responses = [*(each.began for each in probes[:1]), *(each.ended for each in probes if each.succeeded)]
    return max((later - earlier for earlier, later in itertools.pairwise(responses)), default=0.0)


def is_served(probes: Sequence[Probe]) -> bool:
    """Whether the client works in the end. One response may be luck, if only some tasks are out of reach."""
    return [each.succeeded for each in probes[-5:]] == [True] * 5


# ---------------------------------------------------------------------------------------------------------- 1: writes


def writes(
    promise: Promise, what: str, confirmed: Sequence[Write], stored: Collection[str], announced: Span | None
) -> Iterator[Trial]:
    """`announced` is the time whose writes the swarm said beforehand that it would lose."""
    lost = [each for each in confirmed if each.name not in stored]
    beyond = [each.name for each in lost if not (announced and announced.overlaps(each.span))]
    if beyond:
        violation = f"{len(beyond)} confirmed {what} are lost without an announcement ({beyond[0]} to {beyond[-1]})"
        yield Trial(promise, violation, len(lost))
    elif confirmed:
        yield Trial(promise, figure=len(lost))


def restored(what: str, stored: Collection[str], before: str, after: str) -> Iterator[Trial]:
    """`before` was written before the backup, and `after` between the backup and its restore."""
    found = [name for name in (before, after) if name in stored]
    yield Trial(Promise.RESTORE, "" if found == [before] else f"the restored {what} have {found}, not only {before}")


def together(lacking: Sequence[str], *, was_replaced: bool) -> Iterator[Trial]:
    """`lacking` has the files that rows name in vain. `was_replaced`: copies or backups took the place of the volumes."""
    if lacking:
        yield Trial(
            Promise.TOGETHER, f"{len(lacking)} rows name a file that is missing or damaged, such as {lacking[0]}"
        )
    elif was_replaced:
        yield Trial(Promise.TOGETHER)


# -------------------------------------------------------------------------------------------------------- 2: requests


def settled(stack: str, newest_good: str, serving: Collection[str]) -> Iterator[Trial]:
    """`serving` has the versions that clients get after the swarm has come to rest."""
    wrong = f"{stack} settled on {', '.join(sorted(serving)) or 'nothing'} instead of {newest_good}"
    yield Trial(Promise.NEWEST, "" if set(serving) == {newest_good} else wrong)


# ---------------------------------------------------------------------------------------------------------- 3: status


def noticed(probes: Probes, readings: Sequence[Reading], limit: float = NOTICE) -> Iterator[Trial]:
    """A problem that only describes the past explains no outage, so it counts as "healthy"."""
    for client, own in probes.items():
        for outage in outages(own):
            # The site may have returned while the last request waited for its timeout.
            certain = Span(outage.began, max(each.began for each in own if each.began < outage.ended))
            during = [each for each in readings if certain.covers(each.span)]
            if not during or during[-1].span.began < outage.began + NOTICE:
                continue
            healthy = [each for each in during if all(map(_is_past, each.problems))]
            late = max((each.span.began - outage.began for each in healthy), default=0.0)
            violation = f"status had no current problem after {client} had failed for {late:.0f} s"
            yield Trial(Promise.NOTICES, violation if late > limit else "", late)


def _is_past(problem: Problem) -> bool:
    return (problem.type, problem.kind) in HISTORY | AFTER_BAD_RELEASE


def ended(problems: Sequence[Problem], rolled_back: Collection[str]) -> list[Problem]:
    """The problems that a converged swarm cannot have. `rolled_back` has the stacks whose last deployment was rolled back."""

    def is_true(problem: Problem) -> bool:
        key, stack = (problem.type, problem.kind), problem.name.partition("_")[0]
        return key in HISTORY or (key in AFTER_BAD_RELEASE and stack in rolled_back)

    return [each for each in problems if not is_true(each)]


def forgotten(kept: Sequence[Problem]) -> Iterator[Trial]:
    """`kept` is what `ended` still finds after a long wait."""
    yield Trial(Promise.FORGETS, "; ".join(f"after healing, status says: {each}" for each in kept))


# ------------------------------------------------------------------------------------------------------ 4: rehearsals


def rehearsed(push: Push) -> Iterator[Trial]:
    """A bad release that something else stopped, such as a fault, has not tried its rehearsal."""
    if not push.flaw:
        violation = "" if push.was_rehearsed else f"{push.version} was released without a rehearsal"
        if not push.was_released:
            violation = f"the good release {push.version} was stopped: {push.error}"
        yield Trial(Promise.PASSES_GOOD, violation, push.seconds)
    elif push.was_released:
        yield Trial(Promise.STOPS_BAD, f"{push.version} reached production despite its flaw: {push.flaw}")
    elif push.was_rehearsed and not push.was_disturbed:
        yield Trial(Promise.STOPS_BAD)


# ---------------------------------------------------------------------------------------------------------- 5: clones


def unharmed(probes: Probes, before: Collection[str], after: Collection[str]) -> Iterator[Trial]:
    """For a time with a clone and without faults. `before` and `after` have production's running tasks."""
    harm = _failures(probes) + [f"the task {each}" for each in sorted(set(before) - set(after))]
    if harm or any(probes.values()):
        yield Trial(Promise.CLONES, f"a clone cost production {', '.join(harm)}" if harm else "", _failed(probes))


def _failed(probes: Probes) -> int:
    return sum(not probe.succeeded for own in probes.values() for probe in own)


def _failures(probes: Probes) -> list[str]:
    errors = {client: [each.error for each in own if each.error] for client, own in probes.items()}
    return [f"{len(own)} requests for {client} ({own[0]})" for client, own in errors.items() if own]


# --------------------------------------------------------------------------------------------------------- 6: outages


def seamless(probes: Probes) -> Iterator[Trial]:
    """For a time with a release of the application and without faults."""
    if any(probes.values()):
        harm = _failures(probes)
        yield Trial(Promise.RELEASES, f"a release failed {', '.join(harm)}" if harm else "", _failed(probes))


def survived(promise: Promise, cause: str, probes: Probes, limit: float) -> Iterator[Trial]:
    """The probes end before the fault is healed. So a client that still fails would have needed a person."""
    seconds, client = max((longest_outage(own), client) for client, own in probes.items())
    if down := [client for client, own in probes.items() if not is_served(own)]:
        yield Trial(promise, f"{cause}: {', '.join(down)} did not return (longest outage: {seconds:.0f} s)", seconds)
    elif seconds > limit:
        yield Trial(promise, f"{cause}: {client} failed for {seconds:.0f} s, and the limit is {limit:g} s", seconds)
    else:
        yield Trial(promise, figure=seconds)


def bridged(
    gap: float, bare: Sequence[Probe], probes: Probes, *, has_restarted: bool, margin: float, failover: float
) -> Iterator[Trial]:
    """Compares a gap with doing nothing: `bare` is the client of a server on the same host, outside the swarm.

    Only a long gap may restart the database, and then cost as much as a `failover`."""
    nothing = longest_pause(bare)
    seconds, client = max((longest_pause(own), client) for client, own in probes.items())
    violation = ""
    if down := [client for client, own in probes.items() if not is_served(own)]:
        violation = f"{', '.join(down)} did not return"
    elif has_restarted and gap <= SHORT_GAP:
        violation = "the database restarted"
    elif seconds > max(nothing + margin, failover if gap > SHORT_GAP else 0):
        violation = f"{client} paused for {seconds:.0f} s, and a bare server for {nothing:.0f} s"
    yield Trial(Promise.GAPS, violation and f"a gap of {gap:g} s: {violation}", max(seconds - nothing, 0))


def foreseen(effect: Effect, probes: Sequence[Probe], margin: float) -> Iterator[Trial]:
    """A forecast leaves out the detection of a dead host and the start of an application. Each may take `margin` seconds."""
    if effect.outcome == "unknown":
        return
    seconds, is_back = longest_outage(probes), is_served(probes)
    if effect.outcome == "needs-person":
        is_true = not is_back
    elif effect.outcome == "unaffected":
        is_true = is_back and seconds <= margin
    else:
        is_true = is_back and effect.seconds / 2 <= seconds <= effect.seconds + 2 * margin
    outcome = f"failed for {seconds:.0f} s" if is_back else "did not return"
    violation = f'the forecast for {effect.name} was "{effect.outcome}" ({effect.seconds:g} s), but it {outcome}'
    yield Trial(Promise.FORECAST, "" if is_true else violation)


# ---------------------------------------------------------------------------------------------------------- 7: advice


def helped(advised: Advised, probes: Probes, limit: float = HARMLESS) -> Iterator[Trial]:
    """`probes` has the clients that worked before the command, from then on."""
    harmed = [client for client, own in probes.items() if longest_outage(own) > limit]
    if advised.exit.code != 0:
        result = f"ended with {advised.exit.code}: {advised.exit.output.strip()}"
    elif harmed:
        result = f"interrupted {', '.join(harmed)}"
    else:
        result = "did not end the problem" if advised.remains else ""
    yield Trial(Promise.ADVICE, result and f"`{advised.command}` {result}; status advised it for: {advised.problem}")
