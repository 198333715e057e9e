"""The metrics of a queue scale its workers, reach a webhook and fail a release, with a real Prometheus."""

import json
from pathlib import Path

from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from tests.support.lab import temporary_lab
from tests.support.monitoring.webhook import webhook
from tests.support.waiting import eventually

TIMEOUT = 300  # seconds
# The queue is a directory with a file for each job. A bad worker fails a job each second.
SHOP = """
x-exporter: &exporter {image: web, entrypoint: [sh, -c], stop_signal: KILL}
services:
  queue:
    <<: *exporter
    command:
      - mkdir /jobs; httpd -p 9100 -h /www;
        while sleep 1; do echo queue_length $$(ls /jobs | wc -l) >/www/new; mv /www/new /www/metrics; done
    deploy: {labels: [prometheus.port=9100]}
    x-alerts:
      QueueStuck: {expr: max(queue_length) > LIMIT, for: 15s, summary: Jobs wait too long.}
  worker:
    <<: *exporter
    command:
      - httpd -p 9100 -h /www;
        while sleep 1; do echo jobs_failed_total $$((n += FAILURES)) >/www/new; mv /www/new /www/metrics; done
    deploy:
      labels: [prometheus.port=9100]
      x-autoscale: {max: 4, expr: max(queue_length), target: 20}
    x-alerts:
      JobsFail: {expr: "sum(rate(jobs_failed_total[1m])) > 0", fails_release: true}
"""


def test_a_queue_scales_its_workers_alerts_and_fails_a_release(tmp_path: Path) -> None:
    def deploy(limit: int = 50, failures: str = "0") -> tuple[str, ...]:
        file = tmp_path / "compose.yaml"
        file.write_text(SHOP.replace("LIMIT", str(limit)).replace("FAILURES", failures))
        return "stack", "deploy", "-c", str(file), "shop"

    def status() -> str:
        return lab.run("status").stdout

    with temporary_lab(1, 0, with_registry=False) as lab, webhook(lab.layout.gateway) as (url, messages):
        lab.swarmctl("lab", "exec", "m1", "--", "ip", "route", "replace", "unreachable", "default")
        lab.build_web()
        lab.swarmctl(*deploy(limit=1000))
        assert "without effect, because monitoring is off" in status()
        lab.swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(tmp_path)), "prometheus", timeout=TIMEOUT)
        lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=TIMEOUT)
        lab.swarmctl("swarm", "notify", url)
        assert "without effect" not in status()

        (queue,) = lab.running("shop_queue")
        lab.swarmctl(*deploy())
        assert [task.id for task in lab.running("shop_queue")] == [queue.id]
        lab.inside(queue.id, "/bin/sh", "-c", "cd /jobs; i=0; while [ $((i += 1)) -le 60 ]; do : >$i; done")
        lab.wait_running("shop_worker", 3, timeout=TIMEOUT)
        eventually(lambda: "has the alert QueueStuck: Jobs wait too long." in json.dumps(messages), timeout=TIMEOUT)
        lab.inside(queue.id, "/bin/sh", "-c", "rm /jobs/*")

        failed = lab.run(*deploy(failures="1"), timeout=TIMEOUT)
        said = failed.stdout + failed.stderr
        assert failed.returncode and "alert JobsFail of shop_worker fired" in said, said
        assert "watching JobsFail until Prometheus has scraped the new tasks twice" in said, said
        assert "n += 0" in lab.swarmctl("service", "inspect", "--pretty", "shop_worker")
        eventually(lambda: "QueueStuck" not in status(), timeout=TIMEOUT)
        lab.wait_running("shop_worker", 1, timeout=2 * TIMEOUT)
