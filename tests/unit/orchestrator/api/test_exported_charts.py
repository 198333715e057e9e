"""The choices for the chart of an exported metric. tests/integration/orchestrator/monitoring runs its queries."""

import pytest

from orchestrator.api.dashboards.exported.catalogue import Metric, Type
from orchestrator.api.dashboards.exported.charts import plan


@pytest.mark.parametrize(
    ("name", "unit", "is_summed"),
    [
        ("pg_locks_count", "number", True),
        ("pg_stat_activity_max_tx_duration", "number", False),
        ("node_memory_Active_bytes", "bytes", True),
        ("bytes_per_second", "bytes-per-second", True),
        ("gc.pause.ms", "seconds", False),
        ("disk_used_percent", "share", False),
    ],
)
def test_the_name_of_a_gauge_decides_its_unit_and_whether_it_adds_up(name: str, unit: str, is_summed: bool) -> None:
    chart = plan("web", Metric(name, Type.GAUGE), (), None).chart
    assert (chart.unit, chart.lines["all"].startswith("sum")) == (unit, is_summed)


@pytest.mark.parametrize(("slots", "split"), [(["1"], ""), (["1", "2"], "task"), (["2fgrj", "83l82"], "node")])
def test_a_gauge_of_several_tasks_has_a_line_for_each(slots: list[str], split: str) -> None:
    sample = [{"metric": {"task": f"web.{slot}", "node": f"n{slot}"}, "value": [0, "1"]} for slot in slots]
    assert plan("web", Metric("load", Type.GAUGE), sample, None).split == split


def test_a_build_is_shown_by_its_version() -> None:
    sample = [{"metric": {"task": "web.1", "version": "1.2", "branch": "main"}, "value": [0, "1"]}]
    assert plan("web", Metric("web_build_info", Type.GAUGE), sample, None).split == "version"
