"""A forecast in words."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from swarm.basics.names import some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNAFFECTED, UNKNOWN, describe_lost_writes
from swarm.specs.scheduling.schedules import show_time
from swarm.v1.overview_pb2 import Effect, Finding, Forecast

MAX_EXPLAINED = 5  # effects of one type and outcome
_VERBS = {
    NEEDS_PERSON: "would not return by itself",
    LOSES_DATA: "would return by itself",
    UNKNOWN: "would have an unknown outcome",
    RETURNS: "would return by itself",
    UNAFFECTED: "would keep serving",
}
_BAD = (NEEDS_PERSON, LOSES_DATA)
_NO_QUORUM = "The managers would have no quorum, so they would replace no tasks"


def forecast_findings(forecast: Forecast) -> list[Finding]:
    """The forecast as findings.

    Those that are no notes need the user's attention. Advice that several effects share follows the last of them."""
    found = [] if forecast.keeps_quorum else [Finding(problem=_NO_QUORUM)]
    affected = (each for each in forecast.effects if each.reason)
    for _, group in groupby(affected, key=lambda each: (each.type, each.outcome)):
        found += _findings(list(group))
    last = {each.advice: number for number, each in enumerate(found)}
    for number, each in enumerate(found):
        each.advice = each.advice if last[each.advice] == number else ""
    if unaffected := [each.name for each in forecast.effects if not each.reason]:
        found.append(Finding(problem=f"Unaffected: {some_of(unaffected)}", note=True))
    elif not forecast.effects:
        found.append(Finding(problem="There are no services", note=True))
    return found


def outcomes(forecast: Forecast) -> Iterator[str]:
    """A sentence for everything that is affected. They have no times and counts, so they stay the same while those change."""
    if not forecast.keeps_quorum:
        yield _NO_QUORUM
    for each in forecast.effects:
        if each.reason:
            loss = ", and lose data" if each.outcome == LOSES_DATA else ""
            stay = ", and a task of it would stay on the node" if each.is_left_running else ""
            yield f"{each.type} {each.name} would be affected, and {_VERBS.get(each.outcome, each.outcome)}{loss}{stay}"


def statement(finding: Finding) -> str:
    """The finding without its advice."""
    return f"{finding.type} {finding.name} {finding.problem}" if finding.name else finding.problem


def _findings(effects: Sequence[Effect]) -> Iterator[Finding]:
    """The findings for effects that have one type and one outcome. If there are many, it explains only the first ones."""
    is_note, count = effects[0].outcome not in _BAD, MAX_EXPLAINED if len(effects) > MAX_EXPLAINED + 1 else len(effects)
    for each in effects[:count]:
        yield Finding(
            type=each.type,
            name=each.name,
            problem=_sentence(each),
            advice=each.advice,
            note=is_note and not each.is_left_running,
        )
    if others := [each.name for each in effects[count:]]:
        yield Finding(
            problem=f"The same outcome for {some_of(others)}",
            advice="`swarmctl status --without NODE --format json` explains each",
            note=is_note,
        )


def _sentence(effect: Effect) -> str:
    text = _VERBS.get(effect.outcome, effect.outcome)
    if effect.seconds and effect.outcome != UNKNOWN:
        text += f" after {effect.seconds} s"
    if effect.lost_seconds:
        text += f", and would lose {describe_lost_writes(effect.lost_seconds)}"
    elif effect.HasField("data_since"):  # managers of the previous release send no estimate
        text += f", and would lose at most the writes since {show_time(effect.data_since.seconds, '')}"
    elif effect.outcome == LOSES_DATA:
        text += ", and would lose all its data"
    return f"{text}: {effect.reason}"
