"""The example compose-examples/monitoring: a real Prometheus watches the lab."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import yaml

from tests.support.lab import TestLab
from tests.support.waiting import eventually

EXAMPLE = Path(__file__).parents[2] / "compose-examples/monitoring"
PORT = 9090
VARIABLES = {"service": "web", "node": "m1", "__rate_interval": "10s"}  # of the dashboards


def with_short_intervals(directory: Path) -> Path:
    """A Compose file that changes the example: Prometheus looks every second, and alerts fire soon."""
    files = {}
    for name, key in (("prometheus.yaml", "settings"), ("rules.yaml", "rules")):
        text = re.sub(r"(interval|for): \d+[smh]", r"\1: 1s", (EXAMPLE / name).read_text())
        (directory / name).write_text(text)
        files[key] = {"file": str(directory / name)}
    override = directory / "override.yaml"
    override.write_text(yaml.safe_dump({"configs": files}))
    return override


def queries() -> set[str]:
    """All queries of the dashboards. Those about requests need a proxy, and have a test beside it."""
    paths = [path for path in (EXAMPLE / "dashboards").iterdir() if path.stem != "requests"]
    panels = [panel for path in paths for panel in json.loads(path.read_text())["panels"]]
    found = {target["expr"] for panel in panels for target in panel["targets"]}
    return {re.sub(r"\$(\w+)", lambda name: VARIABLES[name[1]], query) for query in found}


def ask(lab: TestLab, query: str) -> list[dict[str, Any]]:
    answer = json.loads(lab.get("m1", PORT, f"/api/v1/query?query={quote(query)}", timeout=10))
    found: list[dict[str, Any]] = answer["data"]["result"]
    return found


def firing(lab: TestLab) -> set[tuple[str, str]]:
    """What the alerts are about, each with its finding."""
    labels = [alert["metric"] for alert in ask(lab, 'ALERTS{alertstate="firing"}')]
    return {(each.get("name", ""), each.get("finding", "")) for each in labels}


@pytest.mark.essential
def test_prometheus_finds_everything_and_alerts_fire_and_clear(lab: TestLab, tmp_path: Path) -> None:
    files = ("-c", str(EXAMPLE / "compose.yaml"), "-c", str(with_short_intervals(tmp_path)))
    try:
        # The dashboard of a node shows its containers, so the chosen one needs one.
        place = ("--constraint", f"node.hostname=={VARIABLES['node']}")
        lab.swarmctl("service", "create", "--name", "web", *place, "--update-monitor", "1s", "--detach", "web")
        lab.swarmctl("stack", "deploy", "--quiet", "--detach", *files, "monitoring", timeout=300)
        managers, agents = len(lab.layout.managers), len(lab.layout.hosts)
        eventually(lambda: len(ask(lab, "up == 1")) == managers + agents, timeout=120)  # a node pulls the image first
        for query in queries():
            eventually(partial(ask, lab, query))
        # Only the leader counts it. A result may be missing for a moment: a reading may take at most a second here.
        eventually(lambda: len(ask(lab, 'swarm_service_tasks_desired{service="web"}')) == 1)

        expected = {("w2", "down"), ("web", "update-paused"), ("monitoring_data", "backup-failed")}
        assert not expected & firing(lab)
        (tmp_path / "vault").write_text("RESTIC_PASSWORD=open sesame\n")
        lab.swarmctl("secret", "create", "vault", str(tmp_path / "vault"))
        lab.swarmctl("volume", "create", "--backup-to", "/not/there", "--backup-secret", "vault", "monitoring_data")
        lab.cut("w2")
        lab.swarmctl("service", "update", "--detach", "--args", "false", "web")
        eventually(lambda: expected <= firing(lab), timeout=60)
        lab.heal("w2")
        lab.swarmctl("volume", "update", "--backup-to", "none", "monitoring_data")
        lab.swarmctl("secret", "rm", "vault")
        lab.swarmctl("service", "rollback", "--detach", "web")
        eventually(lambda: not expected & firing(lab), timeout=60)
    finally:
        lab.swarmctl("stack", "rm", "monitoring")
        lab.swarmctl("volume", "rm", "--force", "monitoring_data")
