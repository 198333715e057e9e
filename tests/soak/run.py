"""Builds the lab, plays rounds in it, prints their results, and removes the lab."""

import contextlib
import tempfile
import time
import traceback
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.soak import evidence, judging, maintenance, observing, promises, shop
from tests.soak.clients import Clients, floating_address
from tests.soak.facts import Report
from tests.soak.limits import UNTIMED, Limits, Stuck
from tests.soak.operations import Operations
from tests.soak.plan import MANAGERS, SMALL_STACKS, WORKERS, Round
from tests.soak.projects import Projects
from tests.soak.promises import Promise, Trial
from tests.soak.rounds import Soak
from tests.support.lab import TestLab, temporary_lab

UNITS = {"memory": " MiB", "descriptors": "", "disks": " MiB", "images": " MiB"}  # by field of `Usage`
say = partial(print, flush=True)


class Verdict(NamedTuple):
    violations: list[str]
    untried: list[Promise]


def run(rounds: Iterable[Round], seconds: float, kept: Path, limits: Limits, *, standbys: bool = False) -> Verdict:
    """Begins rounds for this long. The evidence of violations goes to the directory `kept`."""
    violations: list[str] = []
    trials: list[Trial] = []
    promised = promises.applicable(standbys=standbys)

    def record(round_: Round, report: Report) -> None:
        trials.extend(report.trials)
        # The checks of histories find an earlier round's violation again.
        found = dict.fromkeys([*report.violations, *soak.watched()])
        report.violations = [each for each in found if each not in violations]
        violations.extend(new := report.failures())
        say(
            f"{time.strftime('%H:%M:%S')} round {round_.number} {'FAILED' if new else 'ok'}:", "; ".join(report.summary)
        )
        if new:
            say(*(f"  ! {each}" for each in new), sep="\n")
            evidence.keep(lab, kept / f"round-{round_.number}", [*report.steps, *new, *map(str, soak.samples)])

    with _prepared(kept, limits, standbys=standbys) as (lab, soak), contextlib.ExitStack() as ending:
        ending.callback(lambda: say("", *promises.table(promised, trials), "", sep="\n"))
        deadline = time.monotonic() + seconds
        for round_ in rounds:
            report = Report()
            try:
                can_continue = _play(soak, round_, report)
            finally:
                record(round_, report)
            if not can_continue or time.monotonic() > deadline:
                break
    if limits == UNTIMED:
        say("The times were measured, but not judged")
    for each in judging.overlap(soak.overlapped, soak.disturbed):
        violations.append(each)
        say(f"  ! {each}")
    for field, unit in UNITS.items():
        say(f"Largest growth of {field}: {_largest_growth([getattr(each, field) for each in soak.samples]):.0f}{unit}")
    return Verdict(violations, promises.untried(promised, trials))


@contextlib.contextmanager
def _prepared(kept: Path, limits: Limits, *, standbys: bool) -> Iterator[tuple[TestLab, Soak]]:
    with (
        tempfile.TemporaryDirectory(prefix="swarm-soak-") as directory,
        temporary_lab(len(MANAGERS), len(WORKERS), with_registry=False, encrypted=True, disks=True) as lab,
        contextlib.ExitStack() as running,
    ):
        maintenance.seal(lab)
        lab.swarmctl(
            "swarm", "update", f"--dispatcher-heartbeat={limits.heartbeat}s", "--proxy-address", floating_address(lab)
        )
        say(f"{time.strftime('%H:%M:%S')} Deploying the stacks, with {'standbys' if standbys else 'plain PostgreSQL'}")
        projects = Projects(Path(directory), lab.name)
        operations = Operations(lab, projects)
        try:
            maintenance.enable_monitoring(lab, Path(directory))
            maintenance.share_processors(lab)  # the first container has made their cgroup
            example = running.enter_context(shop.running(lab, Path(directory), standbys=standbys))
            running.enter_context(operations.running(SMALL_STACKS))  # the album needs the shop's base image
            watchers = partial(observing.containers, lab.name), partial(observing.problems, lab)
            clients = Clients(lab, *watchers, limits.request)
            running.enter_context(clients.running())
            soak = Soak(example, projects, operations, clients, limits)
            soak.begin()
        except Exception:
            evidence.keep(lab, kept / "setup", [traceback.format_exc()])
            raise
        yield lab, soak


def _play(soak: Soak, round_: Round, report: Report) -> bool:
    """Returns whether the swarm is fit for another round."""
    try:
        soak.play(round_, report)
    except Stuck as error:
        report.violations.append(str(error))
    except KeyboardInterrupt:
        report.violations.append("the round was interrupted")
        raise
    except Exception:  # noqa: BLE001 – whatever broke the round, its evidence must be kept
        report.violations.append(f"the round could not be played: {traceback.format_exc()}")
    else:
        return True
    return False


def _largest_growth(samples: Sequence[Mapping[object, float]]) -> float:
    """Of one process or host, from its first sample to its last."""
    first, last = ChainMap(*samples), ChainMap(*reversed(samples))
    return max(last[key] - first[key] for key in first)
