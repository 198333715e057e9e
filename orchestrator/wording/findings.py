"""Groups findings by their cause, so that `status`, `watch` and the console show and count one cause as one problem."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.v1.overview_pb2 import Finding

EFFECT_MARK = "↳"
MAX_EXPLAINED = 3  # of many similar findings


class FindingGroup(NamedTuple):
    """A finding without a cause, and the short forms of its effects. Each effect follows its own cause."""

    cause: Finding
    effects: Sequence[Finding] = ()


def group_by_cause(findings: Sequence[Finding]) -> list[FindingGroup]:
    """Puts each finding below its first cause in this list. A group takes the place of its most urgent finding."""
    positions = {(each.type, each.name, each.kind): number for number, each in enumerate(findings)}
    parents: dict[int, int] = {}  # by position
    children = defaultdict[int, list[int]](list)

    def root_of(number: int) -> int:
        while number in parents:
            number = parents[number]
        return number

    def descendants(number: int) -> Iterator[Finding]:
        for child in children[number]:
            yield findings[child]
            yield from descendants(child)

    for number, found in enumerate(findings):
        causes = (positions.get((each.type, each.name, each.kind)) for each in found.causes)
        # The second condition keeps findings that name each other from forming a cycle.
        if (
            parent := next((each for each in causes if each is not None and root_of(each) != number), None)
        ) is not None:
            parents[number] = parent
            children[parent].append(number)
    roots = dict.fromkeys(map(root_of, range(len(findings))))
    return [FindingGroup(findings[root], list(_short_forms(findings[root], descendants(root)))) for root in roots]


def count_problems(findings: Sequence[Finding]) -> int:
    """The number of problems. Effects and notes do not add to it."""
    return sum(not group.cause.note for group in group_by_cause(findings))


def _short_forms(cause: Finding, effects: Iterator[Finding]) -> Iterator[Finding]:
    """Yields the effects without their dates, and with only the advice that the group does not give yet."""
    given = {cause.advice}
    for each in effects:
        advice = "" if each.cause_has_advice or each.advice in given else each.advice
        given.add(advice)
        yield Finding(
            type=each.type,
            name=each.name,
            kind=each.kind,
            severity=each.severity,
            note=each.note,
            problem=each.short_problem or each.problem,
            advice=advice,
        )


def sum_up_similar(groups: Sequence[FindingGroup]) -> list[FindingGroup]:
    """Replaces all but the first few of many similar findings with one summary. One node may have hundreds of volumes.

    This applies to the effects of one cause, and to the findings of volumes that have no effects."""

    def summed_effects(group: FindingGroup) -> list[Finding]:
        return [each.cause for each in _summed_up(list(map(FindingGroup, group.effects)), lambda _: True)]

    shown = _summed_up(groups, lambda group: group.cause.type == "volume" and not group.effects)
    return [FindingGroup(group.cause, summed_effects(group)) for group in shown]


def _summed_up(groups: Sequence[FindingGroup], may_omit: Callable[[FindingGroup], bool]) -> Iterator[FindingGroup]:
    """Yields the groups, with one summary for the rest if many have the same type, kind and severity."""
    similar = defaultdict[tuple[str, str, str], list[Finding]](list)
    for found, _ in filter(may_omit, groups):
        similar[found.type, found.kind, found.severity].append(found)
    for group in groups:
        found = group.cause
        rest = similar[found.type, found.kind, found.severity][MAX_EXPLAINED:]
        if len(rest) < 2 or not any(each is found for each in rest):
            yield group
        elif found is rest[0]:
            what, names = "note" if found.note else "problem", some_of([each.name for each in rest])
            problem = f"{len(rest)} more {found.type}s have the {what} {found.kind}: {names}"
            advice = "`swarmctl status --format json` explains each" if any(each.advice for each in rest) else ""
            yield FindingGroup(Finding(problem=problem, advice=advice, note=found.note))
