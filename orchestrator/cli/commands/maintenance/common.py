"""The flags, the question and the calls that both commands share."""

from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.specs.syntax import quantities
from swarm.v1.overview_pb2 import Forecast, ForecastRequest, Maintenance, MaintenanceRequest, SlowTask

from orchestrator.cli.formatting.plans import is_confirmed
from orchestrator.cli.invocation import new_session
from orchestrator.client import tunnels
from orchestrator.client.forecasts import get_forecast
from orchestrator.client.session import Session
from orchestrator.servers.maintenance.finishing import stop_seconds

WAIT_TIMEOUT = 15 * 60.0  # seconds


@dataclass
class MaintenanceFlags:
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the plan")] = False
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")] = False
    wait_timeout: Annotated[
        str | None,
        typer.Option(
            "--wait-timeout",
            metavar="DURATION",
            help="Time for each wait (exit code 7); by default 15m, and the time that tasks may take to stop",
        ),
    ] = None

    def timeout(self, slow_tasks: Iterable[SlowTask] = ()) -> float:
        """The value of --wait-timeout in seconds. Raises InvalidArgument."""
        if self.wait_timeout is None:
            return WAIT_TIMEOUT + stop_seconds(slow_tasks)
        return seconds_of(quantities.duration(self.wait_timeout, "--wait-timeout"))

    def is_confirmed(self) -> bool:
        return is_confirmed(dry_run=self.dry_run, yes=self.yes)


def reconnected(context: typer.Context) -> closing[Session]:
    """Finds the managers anew, because they come and go."""
    tunnels.forget_answers()
    return closing(new_session(context))


def read_state(context: typer.Context, node_id: str) -> Maintenance:
    with reconnected(context) as client:
        return client.overview().call(lambda stub: stub.GetMaintenance, MaintenanceRequest(reference=node_id))


def read_forecast(context: typer.Context, request: ForecastRequest) -> Forecast:
    with reconnected(context) as client:
        return get_forecast(client.overview(), request).forecasts[0]
