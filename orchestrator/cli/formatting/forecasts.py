"""Asks for forecasts and prints them, for `status`, `deploy`, `node drain` and `node rm`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNAFFECTED, UNKNOWN
from swarm.specs.scheduling.schedules import show_time
from swarm.v1.overview_pb2 import Effect, Finding, Forecast, ForecastRequest, ForecastResponse
from swarm.v1.overview_pb2_grpc import OverviewStub

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import finding_lines, text_width
from orchestrator.client.caller import Caller
from orchestrator.wording.words import wrapped

TIMEOUT = 60.0  # seconds
BRIEF_TIMEOUT = 3.0
MAX_EXPLAINED = 5  # effects of one type and outcome
_VERBS = {
    NEEDS_PERSON: "does not return by itself",
    LOSES_DATA: "is back by itself",
    UNKNOWN: "has an unknown outcome",
    RETURNS: "is back by itself",
    UNAFFECTED: "keeps serving",
}
_BAD = (NEEDS_PERSON, LOSES_DATA)


def get_forecast(managers: Caller[OverviewStub], request: ForecastRequest) -> ForecastResponse:
    timeout = BRIEF_TIMEOUT if request.brief else TIMEOUT
    return managers.call(lambda stub: stub.GetForecast, request, timeout=timeout)


def note_forecast(managers: Caller[OverviewStub], stack: str = "") -> None:
    """Prints the summary. The command has done its work, so it does not fail if the managers are busy."""
    with suppress(SwarmError):
        if summary := get_forecast(managers, ForecastRequest(brief=True, stack=stack)).summary:
            for line in wrapped(f"Forecast: {summary}.", text_width()):
                output.note(line)
            output.note("For details and remedies: swarmctl status --without each")


def print_forecast(managers: Caller[OverviewStub], request: ForecastRequest) -> None:
    """Raises FailedPrecondition afterwards if the real command would refuse to give up data."""
    heading = "After a drain of" if request.drain else "After the removal of" if request.remove else "Without"
    for number, forecast in enumerate(get_forecast(managers, request).forecasts):
        if number:
            output.line()
        output.line(f"{heading} {some_of(forecast.nodes, 5)}:")
        for line in forecast_lines(forecast, text_width()):
            output.line(line)
        if forecast.refusal:
            raise FailedPrecondition(forecast.refusal)


def forecast_lines(forecast: Forecast, columns: int) -> Iterator[str]:
    """Advice that several effects share follows the last of them."""
    if not forecast.keeps_quorum:
        yield from finding_lines(Finding(problem="The managers have no quorum, so they replace no tasks"), columns)
    affected = (each for each in forecast.effects if each.reason)
    groups = groupby(affected, key=lambda each: (each.type, each.outcome))
    shown = [each for _, group in groups for each in _findings(list(group))]
    last = {each.advice: number for number, each in enumerate(shown)}
    for number, each in enumerate(shown):
        each.advice = each.advice if last[each.advice] == number else ""
        yield from finding_lines(each, columns)
    if unaffected := [each.name for each in forecast.effects if not each.reason]:
        yield from finding_lines(Finding(problem=f"Unaffected: {some_of(unaffected)}", note=True), columns)
    elif not forecast.effects:
        yield "- There are no services"


def _findings(effects: Sequence[Effect]) -> Iterator[Finding]:
    """The effects have one type and one outcome. If there are many, it explains only the first ones."""
    is_note, count = effects[0].outcome not in _BAD, MAX_EXPLAINED if len(effects) > MAX_EXPLAINED + 1 else len(effects)
    for each in effects[:count]:
        yield Finding(type=each.type, name=each.name, problem=_sentence(each), advice=each.advice, note=is_note)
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
    if effect.HasField("data_since"):
        text += f", and loses at most the data since {show_time(effect.data_since.seconds, '')}"
    elif effect.outcome == LOSES_DATA:
        text += ", and loses all data"
    return f"{text}: {effect.reason}"
