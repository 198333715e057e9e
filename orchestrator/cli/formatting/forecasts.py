"""Asks for forecasts and prints them, for `status`, `deploy`, `node drain` and `node rm`."""

from collections.abc import Iterator
from contextlib import suppress

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import some_of
from swarm.v1.overview_pb2 import Forecast, ForecastRequest
from swarm.v1.overview_pb2_grpc import OverviewStub

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import finding_lines, text_width
from orchestrator.client.caller import Caller
from orchestrator.client.forecasts import get_forecast
from orchestrator.wording.forecasts import forecast_findings
from orchestrator.wording.words import wrapped


def note_forecast(managers: Caller[OverviewStub], stack: str = "") -> None:
    """Prints the summary. The command has done its work, so it does not fail if the managers are busy."""
    with suppress(SwarmError):
        if summary := get_forecast(managers, ForecastRequest(brief=True, stack=stack)).summary:
            for line in wrapped(f"Forecast: {summary}.", text_width()):
                output.note(line)
            output.note("For details and remedies: swarmctl status --without each")


def print_forecast(managers: Caller[OverviewStub], request: ForecastRequest) -> None:
    """Gets and prints a forecast. Raises FailedPrecondition afterwards if the real command would refuse to give up data."""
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
    for finding in forecast_findings(forecast):
        yield from finding_lines(finding, columns)
