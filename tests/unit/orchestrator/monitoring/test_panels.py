"""The definitions of the panels, and Grafana's files."""

import json
import re

import pytest
import yaml
from swarm.monitoring import table

from orchestrator.api.dashboards.results import retention
from orchestrator.monitoring.panels import definitions
from orchestrator.monitoring.settings import DASHBOARDS
from orchestrator.monitoring.stack import GRAFANA, PROMETHEUS, compose_file
from tests.grafana_dashboards import FILES, text_of

FILTERED = (
    r'\w+\{service=~"\$service"[^}]*\}',
    r'"protocol", "grpc", "", ""',
    r'(up|process_start_time_seconds)\{service=""\}',  # these only choose among the service's series
    r"(\w+ )?(by|without|on|group_left) \([^)]*\)|\[\S+?\]|\w+\(|\b(and|or|unless)\b|offset \S+",
)


@pytest.mark.parametrize("type_", definitions.BY_TYPE)
def test_each_metric_in_the_panels_of_members_is_filtered_by_service(type_: str) -> None:
    panels = definitions.BY_TYPE[type_].for_members()
    charts = [each for section in panels.sections.values() for each in section]
    queries = [
        definitions.UPDATES,
        *(each.query for each in panels.figures),
        *(each.query for table in panels.tables for each in table.columns),
        *(query for each in charts for query in (*each.lines.values(), each.buckets, each.lifetime)),
    ]
    for query in queries:
        rest = re.sub("|".join(FILTERED), "", query)
        assert not re.search("[A-Za-z{]", rest), query


def test_each_chart_that_adds_up_metrics_of_agents_has_a_source_for_its_gaps() -> None:
    of_agents = {metric.name for section in table.SECTIONS[2:4] for metric in section.metrics}
    assert table.ROUTE_RESPONSES.name in of_agents and table.TASKS_ENDED.name not in of_agents
    for dashboard in definitions.BY_TYPE.values():
        for chart in (chart for charts in dashboard.sections.values() for chart in charts):
            assert chart.source or not any(name in query for name in of_agents for query in chart.lines.values())


def test_the_files_of_grafana_are_up_to_date() -> None:
    found = {path.stem: path.read_text() for path in DASHBOARDS}
    assert found == {name: text_of(name) for name in FILES}, "run: python -m tests.grafana_dashboards"


def test_the_files_define_their_variables_and_link_to_each_other() -> None:
    texts = [path.read_text() for path in DASHBOARDS]
    variables = {each["uid"]: {one["name"] for one in each["templating"]["list"]} for each in map(json.loads, texts)}
    for text, own in zip(texts, variables.values(), strict=True):
        assert set(re.findall(r"\$\{?([a-z]\w*)", text)) <= own
    links = {link for text in texts for link in re.findall(r"/d/([\w-]+)\?var-(\w+)", text)}
    assert links and all(name in variables[uid] for uid, name in links)


def test_visitors_of_grafana_can_only_view() -> None:
    environment = yaml.safe_load(compose_file(PROMETHEUS, GRAFANA))["services"]["grafana"]["environment"]
    assert environment["GF_AUTH_ANONYMOUS_ORG_ROLE"] == "Viewer"


def test_the_retention_is_read_from_each_form() -> None:
    days = {"15d or 2GiB": 15, "1y": 365, "2w": 14, "1d12h": 1.5, "512MiB": 0, "": 0}
    assert {text: retention(text) / 86400 for text in days} == days
