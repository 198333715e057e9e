"""The alerts of a service (`x-alerts`). Only stacks set them, so there is no flag. Pure."""

from collections.abc import Iterable, Mapping

from swarm.basics.clock import seconds_of
from swarm.specs.promql import check_expression
from swarm.specs.syntax import wording
from swarm.specs.syntax.checks import check_count, check_duration, check_line, check_name, check_text, in_field, refuse
from swarm.specs.syntax.setting import Setting, unique
from swarm.v1.types_pb2 import Alert, ServiceSpec

MAX_ALERTS = 20  # of one service
MAX_DURATION = 3600.0  # seconds
MAX_RELEASE_DURATION = 900.0  # seconds; each update of the stack waits that long
MAX_SUMMARY = 300  # characters


class Alerts(Setting):
    title = "Alert"

    def check(self, spec: ServiceSpec) -> None:
        check_count("x-alerts", len(spec.alerts), MAX_ALERTS)
        unique("x-alerts", (alert.name for alert in spec.alerts), "two alerts have the name {!r}")
        for alert in spec.alerts:
            check_alert(alert)

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        for alert in spec.alerts:
            lasting = f" for {wording.duration(seconds)}" if (seconds := seconds_of(alert.duration)) else ""
            failing = ", fails releases" if alert.fails_release else ""
            summary = f" ({alert.summary})" if alert.summary else ""
            yield f"{alert.name}: {' '.join(alert.expr.split())}{lasting}{failing}{summary}"


def check_alert(alert: Alert) -> None:
    """Raises InvalidField. Its field ends with the key of the Compose file."""
    check_name("x-alerts", alert.name)
    field = f"x-alerts.{alert.name}"
    with in_field(f"{field}.expr"):
        check_expression(alert.expr)
    check_duration(
        f"{field}.for", alert.duration, maximum=MAX_RELEASE_DURATION if alert.fails_release else MAX_DURATION
    )
    check_text(f"{field}.summary", alert.summary, maximum=MAX_SUMMARY)
    check_line(f"{field}.summary", alert.summary)
    if "{{" in alert.summary:
        raise refuse(f"{field}.summary", "templates such as {{ $value }} are not filled in; write a plain sentence")
