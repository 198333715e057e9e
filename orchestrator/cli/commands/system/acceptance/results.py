"""The checks, their outcomes, and how they are shown. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from swarm.basics.names import some_of
from swarm.v1.overview_pb2 import Finding

from orchestrator.wording.words import plural


class Check(StrEnum):
    HOST = "host"  # all that `doctor` checks without --full
    START = "start"
    EXEC = "exec"
    LOGS = "logs"
    SECRET = "secret"
    SECURITY = "security"
    LIMITS = "limits"
    DISK = "disk"
    DNS = "dns"
    TCP = "tcp"
    VIRTUAL_IP = "virtual-ip"
    PORT = "published-port"
    ROUTE = "route"
    UPDATE = "update"
    COPY = "volume-copy"
    MOVE = "volume-move"
    PULL = "pull"
    CERTIFICATE = "certificate"
    BACKUP = "backup"
    CLEAN_UP = "clean-up"


class CheckOutcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    NOT_CHECKED = "not checked"


SWARM = ""  # in place of a node, for the checks that run once


@dataclass(frozen=True)
class CheckResult:
    check: Check
    node: str
    outcome: CheckOutcome
    problem: str = ""  # empty if it passed, or if the result of another check explains it
    advice: str = ""


class Problem(Exception):
    """Ends a check."""

    def __init__(self, problem: str, advice: str = "", outcome: CheckOutcome = CheckOutcome.FAILED) -> None:
        super().__init__(problem)
        self.advice, self.outcome = advice, outcome


def completed(results: Sequence[CheckResult], planned: Iterable[tuple[Check, str]]) -> list[CheckResult]:
    """Adds the planned checks that never ran, and sorts all. A check that ran twice must have passed twice."""
    missing = set(planned) - {(each.check, each.node) for each in results}
    skipped = [CheckResult(check, node, CheckOutcome.NOT_CHECKED) for check, node in missing]
    spoiled = {
        CheckResult(each.check, each.node, CheckOutcome.PASSED)
        for each in results
        if each.outcome != CheckOutcome.PASSED
    }
    kept = [each for each in dict.fromkeys(results) if each not in spoiled]
    return sorted([*kept, *skipped], key=lambda each: (list(Check).index(each.check), each.node))


def rows(results: Sequence[CheckResult]) -> Iterator[tuple[str, CheckOutcome, str]]:
    """One row for each check: its worst outcome, and the nodes that have it."""
    for check in dict.fromkeys(each.check for each in results):
        nodes: dict[CheckOutcome, list[str]] = {}
        for outcome in (CheckOutcome.FAILED, CheckOutcome.NOT_CHECKED, CheckOutcome.PASSED):
            if names := {each.node for each in results if (each.check, each.outcome) == (check, outcome)}:
                nodes[outcome] = sorted(names)
        worst, *others = nodes
        counts = ", ".join(f"{len(nodes[outcome])} {outcome}" for outcome in others)
        yield check, worst, some_of(nodes[worst], 5) + (f" ({counts})" if counts else "")


def explanations(results: Iterable[CheckResult]) -> Iterator[Finding]:
    """A finding for each problem. Nodes with the same problem share one."""
    nodes: dict[tuple[Check, CheckOutcome, str, str], list[str]] = {}
    for each in results:
        if each.problem:
            nodes.setdefault((each.check, each.outcome, each.problem, each.advice), []).append(each.node)
    for (check, outcome, problem, advice), names in nodes.items():
        where = f" on {some_of(names)}" if any(names) else ""
        yield Finding(
            problem=f"{check} {outcome}{where}: {problem}", advice=advice, note=outcome != CheckOutcome.FAILED
        )


def totals(results: Sequence[CheckResult]) -> str:
    outcomes = [outcome for _, outcome, _ in rows(results)]
    counts = ", ".join(f"{outcomes.count(each)} {each}" for each in CheckOutcome if each in outcomes)
    return f"{plural(len(outcomes), 'check')}: {counts}"
