"""Each kind of crash loop is one alert: from a simulated swarm over its metrics and the rules to an Alertmanager."""

import json
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from orchestrator.monitoring.settings import RULES, as_yaml, prometheus_file
from tests.support.https.proxy_node import reserved_port
from tests.support.lab import TestLab
from tests.support.metrics import samples
from tests.support.monitoring.promtool import promtool
from tests.support.simulations.control_plane.health import CRASHING_FOR, LOOPS, TEAM, Crashing, metrics_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
INTERVAL = 15  # seconds between two scrapes


def scrapes(seed: int) -> list[bytes]:
    world = Crashing(seed)
    return [metrics_of(world) for _ in world.history(INTERVAL)]


@pytest.mark.parametrize("seed", range(2))
def test_the_alert_of_a_crash_loop_keeps_firing_and_no_other_one_fires(
    seed: int, tmp_path: Path, programs: Path
) -> None:
    pages = [samples(page) for page in scrapes(seed)]
    assert f'swarm_service_team_info{{service="shop-8",stack="",team="{TEAM}"}}' in pages[0]
    names = sorted({name for page in pages for name in page if name.startswith("swarm_finding")})
    series = [
        {"series": name, "values": " ".join("1" if name in page else "stale" for page in pages)} for name in names
    ]
    firing = 'ALERTS{alertname="SwarmProblem", alertstate="firing"}'
    each_loop = [
        {"labels": f'{{name="{name}", finding="crashing", severity="critical", team="{TEAM}"}}', "value": 1}
        for name in LOOPS
    ]
    end, by = len(pages) * INTERVAL, "count by (name, finding, severity, team)"
    checks = [
        (end, f"{by} (count_over_time({firing}[1h]))", each_loop),
        *((at, f"{by} ({firing})", each_loop) for at in range(CRASHING_FOR // 2, CRASHING_FOR + 60, INTERVAL)),
        (end, firing, []),
    ]
    test = {
        "interval": f"{INTERVAL}s",
        "input_series": series,
        "promql_expr_test": [
            {"eval_time": f"{at}s", "expr": query, "exp_samples": found} for at, query, found in checks
        ],
    }
    file = tmp_path / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": f"{INTERVAL}s", "tests": [test]}))
    promtool("test", "rules", str(file), programs=programs)


@contextmanager
def swarm_and_receiver(pages: list[bytes], alerts: dict[str, list[Any]]) -> Iterator[str]:
    """Each scrape gets the next page, until only the last one is left. Collects the alerts by the names of their objects."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._respond(pages.pop(0) if len(pages) > 1 else pages[0])

        def do_POST(self) -> None:
            for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
                if alert["labels"]["alertname"] == "SwarmProblem":
                    alerts[alert["labels"]["name"]].append(alert)
            self._respond(b"")

        def _respond(self, body: bytes) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_an_alertmanager_delivers_each_crash_loop_once_and_resolves_it_once(tmp_path: Path, programs: Path) -> None:
    """A second here stands for one interval of the history."""
    pages, alerts = scrapes(3), defaultdict[str, list[Any]](list)
    with ExitStack() as stack:

        def start(*command: str) -> None:
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)).kill)

        ours = stack.enter_context(swarm_and_receiver(pages, alerts))
        alertmanager, web = (f"127.0.0.1:{stack.enter_context(reserved_port())}" for _ in range(2))
        url = f"http://{alertmanager}/alerts"
        route = {"receiver": "test", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
        receiver = {"name": "test", "webhook_configs": [{"url": f"http://{ours}/"}]}
        (tmp_path / "alertmanager.yml").write_text(as_yaml({"route": route, "receivers": [receiver]}))
        start(
            "prometheus-alertmanager", "--config.file=alertmanager.yml", "--storage.path=silences",
            f"--web.listen-address={alertmanager}", f"--web.external-url={url}", "--cluster.listen-address=",
        )  # fmt: skip
        eventually(lambda: TestLab.fetch(f"{url}/-/ready") == "OK")
        job = {"job_name": "swarm", "scrape_interval": "1s", "static_configs": [{"targets": [ours]}]}
        (tmp_path / "prometheus.yml").write_text(prometheus_file(job, alertmanagers=[url]).replace("15s", "1s"))
        (tmp_path / RULES.name).write_text(
            RULES.read_text().replace("for: 1m", "for: 4s").replace("for: 30s", "for: 2s")
        )
        start(
            f"{programs}/prometheus",
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            f"--web.listen-address={web}",
        )
        eventually(lambda: len(pages) == 1, timeout=400)
        eventually(lambda: all(alerts[name][-1]["status"] == "resolved" for name in LOOPS), timeout=90)
    delivered = {name: [alert["status"] for alert in found] for name, found in alerts.items()}
    assert delivered == {name: ["firing", "resolved"] for name in LOOPS}
    first = alerts["shop-20"][0]
    assert first["labels"]["team"] == TEAM
    assert first["annotations"]["description"].endswith("exit code 1 → swarmctl service logs --all shop-20")
