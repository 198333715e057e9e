"""Asks for forecasts and prints them, for `status`, `deploy`, `node drain` and `node rm`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from swarm.basics.errors import SwarmError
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
    heading = "After a drain of" if request.drain else "After the removal of" if request.remove else "Without"
    for number, forecast in enumerate(get_forecast(managers, request).forecasts):
        if number:
            output.line()
        output.line(f"{heading} {some_of(forecast.nodes, 5)}:")
        for line in forecast_lines(forecast, text_width()):
            output.line(line)


def forecast_lines(forecast: Forecast, columns: int) -> Iterator[str]:
    """Advice that several effects share follows the last of them."""
    if not forecast.keeps_quorum:
        yield from finding_lines(Finding(problem="The managers have no quorum, so they replace no tasks"), columns)
    last = {each.advice: number for number, each in enumerate(forecast.effects)}
    for number, each in enumerate(forecast.effects):
        if each.reason:
            shown = Finding(type=each.type, name=each.name, problem=_sentence(each), note=each.outcome not in _BAD)
            shown.advice = each.advice if last[each.advice] == number else ""
            yield from finding_lines(shown, columns)
    if unaffected := [each.name for each in forecast.effects if not each.reason]:
        yield from finding_lines(Finding(problem=f"Unaffected: {some_of(unaffected)}", note=True), columns)
    elif not forecast.effects:
        yield "- There are no services"


def _sentence(effect: Effect) -> str:
    text = _VERBS.get(effect.outcome, effect.outcome)
    if effect.seconds and effect.outcome != UNKNOWN:
        text += f" after {effect.seconds} s"
    if effect.HasField("data_since"):
        text += f", and loses at most the data since {show_time(effect.data_since.seconds, '')}"
    elif effect.outcome == LOSES_DATA:
        text += ", and loses all data"
    return f"{text}: {effect.reason}"
