"""Writes Grafana's dashboards from `orchestrator.monitoring.panels`, with Grafana's Foundation SDK.

python -m tests.grafana_dashboards
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from string import ascii_uppercase
from typing import Any, NamedTuple

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, table, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as common_models
from grafana_foundation_sdk.models import dashboard as models
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

from orchestrator.monitoring.panels import definitions, model
from orchestrator.monitoring.settings import RULES

DIRECTORY = RULES.with_name("dashboards")
WIDTH = 24  # of Grafana's grid
SOURCE = common_models.DataSourceRef(type_val="prometheus", uid="${source}")
UNITS = {
    model.Unit.COUNT: "short",
    model.Unit.PER_SECOND: "reqps",
    model.Unit.PER_MINUTE: "cpm",
    model.Unit.SHARE: "percentunit",
    model.Unit.CORES: "percentunit",
    model.Unit.SECONDS: "s",
    model.Unit.BYTES: "decbytes",
    model.Unit.BYTES_PER_SECOND: "Bps",
}
COLOURS = {"": "green", model.WARNING: "orange", model.CRITICAL: "red"}
HEADINGS = {
    "alertname": "Alert", "severity": "Severity", "type": "Type", "name": "Name", "finding": "Finding", "team": "Team",
    "service": "Service", "instance": "Node", "reason": "Reason", "advice": "Advice",
}  # fmt: skip
SERVICES = "label_values(swarm_service_tasks_desired, service)"
NODES = "label_values(swarm_node_ready, node)"


def _variable(name: str, query: str) -> dashboard.QueryVariable:
    made = dashboard.QueryVariable(name).label(name.capitalize()).datasource(SOURCE).query(query)
    return made.refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED).sort(models.VariableSort.ALPHABETICAL_ASC)


def _many(name: str, query: str) -> dashboard.QueryVariable:
    everything = models.VariableOption(text="All", value="$__all")
    return _variable(name, query).multi(True).include_all(True).current(everything)


class File(NamedTuple):
    panels: model.Dashboard
    variables: Sequence[dashboard.QueryVariable]
    subjects: Sequence[str]  # the labels of its alerts; the first also selects its problems


_OF_SERVICES = ('type="service", name=~"$service"', 'service=~"$service"')
FILES = {
    "cluster": File(
        definitions.SWARM,
        (_many("service", SERVICES).all_value(model.ANY), _many("node", NODES).all_value(model.ANY)),
        ("",),
    ),
    "node": File(
        definitions.NODE, (_variable("node", NODES),), ('type=~"node|manager", name=~"$node"', 'instance=~"$node"')
    ),
    "stack": File(
        definitions.STACK,
        (
            _variable("stack", "label_values(swarm_service_tasks_desired, stack)"),
            _many("service", 'label_values(swarm_service_tasks_desired{stack="$stack"}, service)'),
        ),
        _OF_SERVICES,
    ),
    "service": File(definitions.SERVICE, (_variable("service", SERVICES),), _OF_SERVICES),
    "requests": File(
        definitions.REQUESTS,
        (_many("service", "label_values(swarm_route_responses_total, service)").all_value(model.ANY),),
        _OF_SERVICES,
    ),
}


def _thresholds(limits: model.Thresholds) -> dashboard.ThresholdsConfig:
    steps = [models.Threshold(value, COLOURS[severity]) for value, severity in ((None, limits.below), *limits.steps)]
    return dashboard.ThresholdsConfig().mode(models.ThresholdsMode.ABSOLUTE).steps(steps)


def _queries(queries: Sequence[str]) -> Iterator[prometheus.Dataquery]:
    for letter, query in zip(ascii_uppercase, queries, strict=False):
        yield prometheus.Dataquery().ref_id(letter).datasource(SOURCE).expr(query)


def _figure(figure: model.Figure, width: int) -> stat.Panel:
    panel = stat.Panel().title(figure.title).datasource(SOURCE).span(width).height(4).unit(UNITS[figure.unit])
    colours = common_models.BigValueColorMode.VALUE if figure.limits.steps else common_models.BigValueColorMode.NONE
    panel.color_mode(colours).reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
    return panel.thresholds(_thresholds(figure.limits)).targets([each.instant() for each in _queries([figure.query])])


def _chart(chart: model.Chart) -> timeseries.Panel:
    panel = timeseries.Panel().title(chart.title).datasource(SOURCE).span(WIDTH // 3).height(8)
    panel.unit(UNITS[chart.unit]).min(0).fill_opacity(10)
    panel.legend(common.VizLegendOptions().show_legend(True).placement(common_models.LegendPlacement.BOTTOM))
    for name, query in zip(chart.lines, _queries(list(chart.lines.values())), strict=True):
        panel.with_target(query.range().legend_format(name))
    if chart.limits.steps:
        style = common.GraphThresholdsStyleConfig().mode(common_models.GraphThresholdsStyleMode.DASHED)
        panel.thresholds(_thresholds(chart.limits)).thresholds_style(style)
    return panel.axis_soft_max(chart.reaches) if chart.reaches else panel


def _grid(title: str, queries: Sequence[str], columns: Mapping[str, str]) -> table.Panel:
    """`columns` has the headings by the names of Grafana's fields."""
    panel = table.Panel().title(title).datasource(SOURCE).span(WIDTH).height(8)
    panel.targets([each.instant().format(PromQueryFormat.TABLE) for each in _queries(queries)])
    steps = {
        "merge": {},
        "filterFieldsByName": {"include": {"names": list(columns)}},
        "organize": {"indexByName": {name: place for place, name in enumerate(columns)}, "renameByName": dict(columns)},
    }
    return panel.transformations(
        [models.DataTransformerConfig(id_val=id_, options=each) for id_, each in steps.items()]
    )


def _table(found: model.TablePanel) -> table.Panel:
    values = {f"Value #{letter}": column.title for letter, column in zip(ascii_uppercase, found.columns, strict=False)}
    heading = HEADINGS[found.label]
    panel = _grid(found.title, [column.query for column in found.columns], {found.label: heading, **values})
    url = f"/d/swarm-{found.type}?var-{found.type}=${{__value.text}}&${{source:queryparam}}&${{__url_time_range}}"
    panel.override_by_name(heading, [models.DynamicConfigValue("links", [{"title": "Dashboard", "url": url}])])
    for column in found.columns:
        settings: dict[str, Any] = {"unit": UNITS[column.unit]}
        if column.limits.steps:
            settings |= {"thresholds": _thresholds(column.limits).build(), "custom.cellOptions": {"type": "color-text"}}
        panel.override_by_name(column.title, [models.DynamicConfigValue(*each) for each in settings.items()])
    return panel


def _troubles(subjects: Sequence[str]) -> Iterator[table.Panel]:
    alerts = " or ".join(f'ALERTS{{alertstate="firing"{each and ", "}{each}}}' for each in subjects)
    for title, query, labels in (
        ("Firing alerts", alerts, "alertname severity type name finding service instance team"),
        ("Problems", f"swarm_finding_info{{{subjects[0]}}}", "type name reason advice"),
    ):
        columns = {label: HEADINGS[label] for label in labels.split()}
        yield _grid(title, [query], columns).span(WIDTH // 2).height(6).no_value("None")


def text_of(name: str) -> str:
    panels, variables, subjects = FILES[name]
    made = dashboard.Dashboard(f"Swarm: {name}").uid(f"swarm-{name}").tags(["swarm"]).readonly()
    made.refresh("15s").time("now-1h", "now").tooltip(models.DashboardCursorSync.CROSSHAIR)
    made.link(
        dashboard.DashboardLink("Swarm").type(models.DashboardLinkType.DASHBOARDS).tags(["swarm"]).keep_time(True)
    )
    made.variables([dashboard.DatasourceVariable("source").label("Prometheus").type("prometheus"), *variables])
    if name != "node":
        releases = dashboard.AnnotationQuery().name("Releases").datasource(SOURCE).enable(True).icon_color("blue")
        made.annotation(releases.expr(definitions.UPDATES).title_format("{{service}}").use_value_for_time(True))
    width, rest = divmod(WIDTH, len(panels.figures))
    for place, figure in enumerate(panels.figures):
        made.with_panel(_figure(figure, width + (place < rest)))
    for panel in (*_troubles(subjects), *map(_table, panels.tables)):
        made.with_panel(panel)
    for title, charts in panels.sections.items():
        made.with_row(dashboard.Row(title))
        for chart in charts:
            made.with_panel(_chart(chart))
    document = json.loads(JSONEncoder().encode(made.build()))
    for each in (*document["links"], *document["annotations"].get("list", ())):
        del each["placement"]  # the SDK would hide them in a menu
    for number, panel in enumerate(document["panels"], 1):
        panel["id"] = number
    lines = ",\n".join(json.dumps(panel) for panel in document.pop("panels"))  # so that a change shows its panel
    return f'{json.dumps(document)[:-1]}, "panels": [\n{lines}\n]}}\n'


if __name__ == "__main__":
    for each in FILES:
        (DIRECTORY / f"{each}.json").write_text(text_of(each), "utf-8")
