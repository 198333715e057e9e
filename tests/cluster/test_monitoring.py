"""`swarmctl monitoring`: a real Prometheus watches the lab."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path

import pytest

from orchestrator.monitoring.settings import DASHBOARDS
from tests.support.lab import TestLab
from tests.support.prometheus import IMPORT_FLAGS, Prometheus, hurried, image_archive
from tests.support.waiting import eventually

VARIABLES = {"service": "web", "node": "m1", "__rate_interval": "1m"}  # of the dashboards
PUBLISHED = "services: {prometheus: {ports: ['9090:9090']}}"
EXPORTER = "echo umbrellas 3 >/www/metrics; exec httpd -f -p 9100 -h /www"


def queries() -> set[str]:
    """All queries of the dashboards. Those about requests need a proxy, and have a test beside it."""
    paths = [path for path in DASHBOARDS if path.stem != "requests"]
    panels = [panel for path in paths for panel in json.loads(path.read_text())["panels"]]
    found = {target["expr"] for panel in panels for target in panel["targets"]}
    return {re.sub(r"\$(\w+)", lambda name: VARIABLES[name[1]], query) for query in found}


@pytest.mark.essential
def test_a_changed_stack_finds_everything_and_alerts_fire_and_clear(lab: TestLab, tmp_path: Path) -> None:
    prometheus = Prometheus(partial(lab.get, "m1", 9090, timeout=10))
    lab.swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(tmp_path)), "prometheus", timeout=300)
    printed, more = tmp_path / "printed.yaml", tmp_path / "more.yaml"
    printed.write_text(hurried(lab.swarmctl("monitoring", "config", "--image=prometheus")))
    more.write_text(PUBLISHED)
    try:
        lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=300)
        lab.swarmctl("stack", "deploy", "--detach", "-c", str(printed), "-c", str(more))
        # The dashboard of a node shows its containers, so the chosen one needs one.
        lab.swarmctl(
            "service", "create", "--name=web", "--detach", f"--constraint=node.hostname=={VARIABLES['node']}",
            "--network=swarm-monitoring", "--label=prometheus.port=9100", "web", "sh", "-c", EXPORTER,
        )  # fmt: skip
        targets = {"web web.1", *(f"swarm-agent {host.name}" for host in lab.layout.hosts)}
        targets |= {f"swarm-manager {host.name}" for host in lab.layout.managers}
        eventually(lambda: prometheus.up() == targets, timeout=120)
        for query in ("umbrellas == 3", *queries()):
            eventually(partial(prometheus.ask, query))
        eventually(lambda: len(prometheus.ask('swarm_service_tasks_desired{service="web"}')) == 1)  # the leader's

        lab.swarmctl("service", "update", "--detach", "--update-failure-action=pause", "--args=false", "web")
        eventually(lambda: ("web", "update-paused") in prometheus.problems(), timeout=120)
        lab.swarmctl("service", "rm", "web")
        eventually(lambda: ("web", "update-paused") not in prometheus.problems(), timeout=120)
    finally:
        lab.remove_services()
        lab.swarmctl("monitoring", "disable")
        lab.swarmctl("volume", "rm", "--force", "swarm-monitoring_prometheus")
