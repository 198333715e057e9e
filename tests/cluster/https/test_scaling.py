"""The leader measures real load, and the replicas follow it."""

from collections.abc import Callable

from tests.support.https.lab import HttpsLab
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually


def test_the_replicas_follow_real_load(provide_web_image: Callable[[TestLab], None]) -> None:
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        https, scaled = HttpsLab(lab), ("service", "create", "--quiet", "--autoscale-max=2", "--init")
        https.deploy("shop", "--domain=shop.test", "--autoscale-max=2", "--autoscale-requests=1")
        lab.swarmctl(*scaled, "--name=idle", "--autoscale-cpu=0.5", "--entrypoint=sleep", "web", "1000")
        busy = "--limit-cpu=0.1", "--entrypoint=sh", "web", "-c", "while :; do :; done"
        lab.swarmctl(*scaled, "--name=busy", "--autoscale-cpu=0.01", *busy)
        site = https.site("shop.test")

        def visited_by_two() -> bool:
            return len({site.request().headers["X-Task"] for _ in range(2)}) == 2

        eventually(visited_by_two, timeout=180)
        lab.wait_running("busy", 2, timeout=180)
        assert len(lab.tasks("idle")) == 1
        events = " ".join(lab.swarmctl("events", "--since=1h", "--until=0s", "--filter=type=service").split())
        assert "requests a second, at a target of 1 per task" in events and "CPUs in use" in events

        lab.swarmctl("service", "update", "--quiet", "--label-add=a=b", "shop")
        assert "2/2 (auto 1-2)" in lab.swarmctl("service", "ls", "--filter=name=shop")
        lab.swarmctl("service", "update", "--quiet", "--autoscale-max=0", "busy")
        lab.wait_running("busy", 1)
