"""The alert rules and the dashboards."""

import json
import re
import time
from pathlib import Path

import pytest
from swarm.monitoring import table
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.volumes.waits import status_for_unreachable_slot_data
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.monitoring.panels.definitions import UPDATES
from orchestrator.monitoring.settings import DASHBOARDS, RULES
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page
from tests.support.managers.dispatcher_worlds import BACK, service, task
from tests.support.metrics import samples
from tests.support.monitoring.clusters import cluster
from tests.support.monitoring.promtool import promtool
from tests.support.prometheus import grafana_queries


@pytest.mark.essential
@pytest.mark.slow
def test_the_alerts_fire_and_clear(programs: Path) -> None:
    promtool("test", "rules", str(Path(__file__).with_name("rules_test.yaml")), programs=programs)


async def test_a_task_that_waits_for_its_data_raises_an_alert(tmp_path: Path, programs: Path) -> None:
    """From the task's status over the manager's metrics to the rules."""
    world, db = await cluster(1), service("db", BACK)
    db.spec.mode.replicated.replicas = 1
    waiting = task("t1", "", BACK, state=types.TASK_STATE_PENDING)
    waiting.service_id = db.id
    reason = status_for_unreachable_slot_data(Snapshot(), types.SlotData(name="rows", hostname="w1"), "is not ready")
    waiting.status.MergeFrom(types.TaskStatus(message=reason.message, cause=reason.cause, remedy=reason.remedy))
    await world.commit(Create(db), Create(waiting))
    snapshot = world.store.snapshot()
    (found,) = service_findings(snapshot, time.time())
    page = manager_page(snapshot, world.log, 1, TaskCounters(), [found], with_reasons=True)
    alert = {
        "exp_labels": {"type": "service", "name": "db", "finding": "waits-for-data", "severity": "critical"},
        "exp_annotations": {
            "summary": "service db: waits-for-data",
            "description": f"{found.problem} → {found.advice}",
            "action": "`swarmctl status` says why, and what to do.",
        },
    }
    test = {
        "input_series": [{"series": name, "values": f"{value:f}x3"} for name, value in samples(page).items()],
        "alert_rule_test": [{"alertname": "SwarmProblem", "eval_time": "2m", "exp_alerts": [alert]}],
        "interval": "1m",
    }
    file = tmp_path / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    promtool("test", "rules", str(file), programs=programs)


@pytest.mark.parametrize("path", [RULES, *DASHBOARDS], ids=lambda path: path.name)
def test_every_metric_exists(path: Path) -> None:
    known = {metric.name for section in table.SECTIONS for metric in section.metrics}
    text = path.read_text()
    if path.suffix == ".json":
        json.loads(text)
    used = set(re.findall(r"(?<![:\w])(?:swarm|process)_\w+(?![:\w])", text))
    assert used and {re.sub("_bucket$", "", name) for name in used} <= known


@pytest.mark.parametrize(("shown", "marked"), [(".*", "shop"), ("preview", "preview")])
def test_a_clone_marks_only_its_own_dashboards(tmp_path: Path, shown: str, marked: str, programs: Path) -> None:
    series = {
        f'swarm_service_update_start_timestamp_seconds{{service="{each}"}}': "0 7" for each in ("shop", "preview")
    }
    series['swarm_service_clone_info{service="preview"}'] = "1 1"
    query = UPDATES.replace("$service", shown).replace("$__rate_interval", "2m")
    expected = [{"labels": f'{{service="{marked}"}}', "value": 7000}]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "1m", "exp_samples": expected}],
    }
    (tmp_path / "test.yaml").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", str(tmp_path / "test.yaml"), programs=programs)


def test_an_idle_service_has_no_latency(tmp_path: Path, programs: Path) -> None:
    """Grafana would show NaN."""
    buckets = (f'swarm_route_latency_seconds_bucket{{service="web", le="{bound}"}}' for bound in ("1", "+Inf"))
    queries = [query for query in grafana_queries("web", "m1") if "latency" in query]
    test = {
        "interval": "15s",
        "input_series": [{"series": name, "values": "3x20"} for name in buckets],
        "promql_expr_test": [{"expr": query, "eval_time": "5m", "exp_samples": []} for query in queries],
    }
    assert queries
    (tmp_path / "test.yaml").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", str(tmp_path / "test.yaml"), programs=programs)
