"""`swarmctl monitoring`: a real Prometheus watches the lab."""

import lzma
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import yaml
from playwright.sync_api import expect
from swarm.basics.names import PROMETHEUS_SERVICE

from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from orchestrator.monitoring.stack import CERTIFICATE, TOKEN
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.backups import PASSWORD
from tests.support.labs.dashboard import opened
from tests.support.monitoring.earlier_stack import OF_LEVEL_10
from tests.support.programs import program
from tests.support.prometheus import Prometheus, grafana_queries, hurried
from tests.support.waiting import eventually

NODE = "m1"
PUBLISHED = "services: {prometheus: {ports: ['9090:9090']}}"
EXPORTER = "echo umbrellas 3 >/www/metrics; exec httpd -f -p 9100 -h /www"
EXPORTERS = """
x-exporter: &exporter
  image: web
  entrypoint: [sh, -c, "echo umbrellas 3 >/www/metrics; for port; do httpd -p $$port -h /www; done; sleep 100000", sh]
  stop_signal: KILL
x-worker: &worker {constraints: [node.hostname==w1]}
services:
  host: {<<: *exporter, command: ["9101"], network_mode: host, deploy: {mode: global, labels: [prometheus.port=9101]}}
  db: {<<: *exporter, deploy: {placement: *worker, labels: [prometheus.port=9105]}}
  sidecar: {<<: *exporter, command: ["127.0.0.1:9102"], network_mode: "service:db", labels: [prometheus.port=9102]}
  two:
    <<: *exporter
    command: ["9103", "9104"]
    network_mode: none
    deploy: {placement: *worker, labels: ["prometheus.port=9103,9104"]}
"""
SHOP = """
services:
  db:
    image: web
    entrypoint: [sh, -c, "trap 'exit 0' TERM; httpd -f -p 5432 & wait"]
    stop_signal: TERM
    restart: on-failure
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.hostname==m1]}}}}
  edge:
    image: web
    deploy: {{mode: global, placement: {{constraints: [node.labels.edge==true]}}}}
  worker:
    image: web
    entrypoint: [sh, -c, "until [ -e /jobs/poison$$FIX ]; do sleep 1; done; exit 1"]
    init: true
    volumes: ["jobs:/jobs"]
    deploy: {{placement: {{constraints: [node.hostname==m1]}}}}
  slow:
    image: web
    entrypoint: [sleep, "100000"]
    stop_signal: TERM
    stop_grace_period: 1h
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
volumes:
  jobs:
  data:
    x-backups: {{to: "{backups}", secret: vault}}
"""


def queries() -> list[str]:
    """Those that a quiet swarm answers. Those about requests need a proxy, and have a test beside it."""
    others = "swarm_route_(responses|latency)|ALERTS|swarm_finding|update_start|virtual_ip|cpu_periods"
    return [query for query in grafana_queries("web", NODE) if not re.search(others, query)]


def monitored(lab: TestLab, tmp_path: Path) -> Prometheus:
    """Starts a Prometheus whose alerts fire soon."""
    lab.swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(tmp_path)), "prometheus", timeout=300)
    printed, more = tmp_path / "printed.yaml", tmp_path / "more.yaml"
    printed.write_text(hurried(lab.swarmctl("monitoring", "config", "--image=prometheus")))
    more.write_text(PUBLISHED)
    lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=300)
    lab.swarmctl("stack", "deploy", "--detach", "-c", str(printed), "-c", str(more))
    return Prometheus(partial(lab.get, "m1", 9090, timeout=10))


@pytest.mark.essential
def test_a_changed_stack_finds_everything_and_alerts_fire_and_clear(lab: TestLab, tmp_path: Path) -> None:
    try:
        prometheus = monitored(lab, tmp_path)
        # The dashboard of a node shows its containers, so the chosen one needs one.
        lab.swarmctl(
            "service", "create", "--name=web", "--detach", f"--constraint=node.hostname=={NODE}",
            "--label=prometheus.port=9100", "--limit-memory=64M", "web", "sh", "-c", EXPORTER,
        )  # fmt: skip
        targets = {"web web.1", *(f"swarm-agent {host.name}" for host in lab.layout.hosts)}
        targets |= {f"swarm-manager {host.name}" for host in lab.layout.managers}
        eventually(lambda: prometheus.up() == targets, timeout=120)
        # The times of starts are empty until a task starts between two scrapes.
        lab.swarmctl("service", "create", "--name=late", "--detach", f"--constraint=node.hostname=={NODE}", "web")
        for query in ("umbrellas == 3", *queries()):
            eventually(partial(prometheus.ask, query))
        eventually(lambda: len(prometheus.ask('swarm_service_tasks_desired{service="web"}')) == 1)  # the leader's

        # A busy node may notice the exit only after the lab's short monitor period.
        pausing = ("--update-failure-action=pause", "--update-monitor=1m")
        assert "paused" in lab.refused("service", "update", *pausing, "--args=false", "web")[1]
        eventually(lambda: ("web", "update-paused") in prometheus.problems(), timeout=120)
        with opened(lab) as page:
            page.get_by_role("link", name="Dashboards").click()
            expect(page.locator("#alerts")).to_contain_text("Service web has stopped changing", timeout=60_000)
            expect(page.locator("#charts")).to_contain_text("Dashed lines are releases: web", timeout=60_000)
            expect(page.locator("#table-node tbody")).to_have_count(len(lab.layout.hosts))
        lab.swarmctl("service", "rm", "web")
        eventually(lambda: ("web", "update-paused") not in prometheus.problems(), timeout=120)
    finally:
        lab.remove_services()
        lab.swarmctl("monitoring", "disable")
        lab.swarmctl("volume", "rm", "--force", "swarm-monitoring_prometheus")


def test_one_label_is_all_that_a_service_needs(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    """It runs Prometheus 3, at first with the settings of level 10."""

    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    def scraped() -> set[str]:
        found = Prometheus(partial(lab.get, "m1", 9090, timeout=10)).ask("umbrellas == 3")
        return {f"{each['service']} {each['node']}:{each['port']}" for each in found}

    file, old = tmp_path / "compose.yaml", tmp_path / "old.yaml"
    file.write_text(EXPORTERS)
    stack = yaml.safe_load(lzma.decompress(OF_LEVEL_10.read_bytes()))
    del stack["services"]["grafana"]
    stack["services"]["prometheus"]["image"] = "prometheus"
    old.write_text(yaml.safe_dump(stack))
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)
        archive = image_archive(tmp_path, str(program("prometheus", "prometheus3")))
        lab.swarmctl("image", "import", *IMPORT_FLAGS, str(archive), "prometheus", timeout=300)
        access = yaml.safe_load(lab.swarmctl("monitoring", "scrape-config"))["scrape_configs"][0]
        for name, text in ((TOKEN, access["authorization"]["credentials"]), (CERTIFICATE, access["tls_config"]["ca"])):
            (tmp_path / name).write_text(text)
            lab.swarmctl("secret", "create", name, str(tmp_path / name))
        lab.swarmctl("stack", "deploy", "-c", str(old), timeout=300)
        lab.swarmctl("stack", "deploy", "-c", str(file), "s", timeout=240)
        eventually(lambda: "s_two is not scraped" in status() and "swarmctl monitoring enable" in status(), timeout=150)

        lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=300)
        lab.swarmctl("service", "update", "--quiet", "--publish-add=9090:9090", PROMETHEUS_SERVICE, timeout=120)
        expected = {"s_host m1:9101", "s_host w1:9101", "s_sidecar w1:9102", "s_two w1:9103", "s_two w1:9104"}
        eventually(lambda: scraped() == expected, timeout=120)
        reason = "port 9105 of s_db.1: the port is closed, and the task listens only on 127.0.0.1:9102"
        eventually(lambda: reason in status() and status().count("scraped") == 1, timeout=150)
        lab.swarmctl("service", "update", "--quiet", "--label-add=prometheus.port=9102", "s_db")
        eventually(lambda: "s_db w1:9102" in scraped() and "scraped" not in status(), timeout=120)


def test_outages_that_no_visitor_reports_fire_alerts_and_show_on_the_dashboard(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    vault, file = tmp_path / "vault.txt", tmp_path / "compose.yaml"
    vault.write_text(PASSWORD)
    (backups := tmp_path / "backups").mkdir()
    file.write_text(SHOP.format(backups=backups))
    with temporary_lab(1, 1) as lab:

        def is_shown(outages: set[tuple[str, str]], missing: dict[str, int]) -> None:
            def fire() -> bool:
                assert outages <= prometheus.problems()
                return True

            eventually(fire, timeout=120)
            with opened(lab) as page:
                page.get_by_role("link", name="Dashboards").click()
                for name, _ in outages:  # in the words of `status`, and not as a code
                    sentence = re.compile(rf"{name} (?!had a problem)\w+")
                    expect(page.locator("#alerts")).to_contain_text(sentence, timeout=60_000)
                for name, count in missing.items():
                    row = page.locator("#table-service tr", has_text=name)
                    expect(row.locator(".bad").first).to_have_text(re.compile(rf"{count}$"), timeout=60_000)
                    assert prometheus.ask(f'service:swarm_service_tasks_missing:max{{service="{name}"}} == {count}')

        provide_web_image(lab)
        prometheus = monitored(lab, tmp_path)
        lab.swarmctl("secret", "create", "vault", str(vault))
        lab.swarmctl("node", "update", "--label-add", "edge=true", "m1")
        lab.swarmctl("stack", "deploy", "-c", str(file), "shop", timeout=240)
        lab.swarmctl("stack", "backups", "--now", "shop", timeout=240)

        lab.swarmctl("stop", lab.running("shop_db")[0].id)
        eventually(lambda: not lab.running("shop_db"))
        code, said = lab.refused("stack", "deploy", "-c", str(file), "shop")
        assert code == 7 and "swarmctl service restart shop_db" in said
        lab.swarmctl("node", "update", "--label-rm", "edge", "m1")
        lab.run("exec", "shop_worker", "touch", "/jobs/poison")  # the task's exit may end this command
        outages = {("shop_db", "down"), ("shop_edge", "down"), ("shop_worker", "crashing")}
        is_shown(outages, {"shop_db": 1, "shop_edge": 1})
        assert not prometheus.ask('swarm_service_tasks_desired{service=~"shop_db|shop_edge"} > 0')

        lab.swarmctl("service", "update", "--env-add", "FIX=1", "shop_worker")
        lab.swarmctl("service", "restart", "shop_db")
        lab.swarmctl("node", "update", "--label-add", "edge=true", "m1")
        eventually(lambda: not outages & prometheus.problems(), timeout=120)

        # A node that is silent but not down holds the restore for as long as this test looks at it.
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", "1m")
        lab.cut("w1")
        lab.swarmctl("stack", "restore", "--yes", "--keep-release", "--detach", "shop", timeout=240)
        is_shown({("shop", "restoring")}, {"shop_db": 1, "shop_worker": 1})
        eventually(lambda: "waits until shop_slow.1 has stopped" in " ".join(lab.run("status").stdout.split()))
        lab.heal("w1")
        lab.wait_running("shop_db", 1, timeout=180)  # long before the grace period of `slow` is over
        eventually(lambda: ("shop", "restoring") not in prometheus.problems(), timeout=120)
