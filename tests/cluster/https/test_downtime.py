"""A route with `hold` bridges a slow restart and a restore, and maintenance closes it."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from tests.support.https.lab import ARGUMENTS, HttpsLab
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

PAGE = "<html>Back at 5 %[src]</html>"
PROGRAM = ARGUMENTS[-2:]


def test_planned_downtime_loses_no_request(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    (page := tmp_path / "page").write_text(PAGE)
    with temporary_lab(1, 1) as lab, ThreadPoolExecutor() as pool:
        provide_web_image(lab)
        https, done = HttpsLab(lab), threading.Event()
        lab.swarmctl("secret", "create", "down", str(page))
        route, volume = "--domain=shop.test,hold=120s,page=down", "--mount=source=data,target=/data"
        https.deploy("shop", route, volume, "--update-order=stop-first", "--update-monitor=1s")
        site = replace(https.site("shop.test"), timeout=150)

        def visit() -> set[tuple[int, bytes]]:
            seen = set()
            while not done.wait(0.05):
                response = site.request("/echo", b"order")
                seen.add((response.status, response.body))
            return seen

        visitors = [pool.submit(visit) for _ in range(3)]
        try:
            slow_start = f"--args=sh -c 'sleep 15; exec {' '.join(PROGRAM)}'"  # longer than the default wait
            lab.swarmctl("service", "update", "--quiet", slow_start, "shop", timeout=180)
            lab.swarmctl("service", "update", "--quiet", f"--args={' '.join(PROGRAM)}", "shop", timeout=180)
            (task,) = lab.running("shop")
            lab.swarmctl("service", "move", "shop", "w1" if task.node == "m1" else "m1", timeout=180)
            lab.shell(f"volume backup data > {tmp_path}/data.tar")
            lab.shell(f"volume restore --restart data < {tmp_path}/data.tar")
            (task,) = lab.wait_running("shop", 1)
        finally:
            done.set()
        assert [visitor.result() for visitor in visitors] == [{(200, b"order")}] * 3

        lab.swarmctl("service", "update", "--quiet", "--maintenance", "shop")
        eventually(lambda: site.request().body == PAGE.encode())
        assert "is in maintenance at shop.test" in lab.swarmctl("status")
        lab.swarmctl("service", "update", "--quiet", "--no-maintenance", "shop")
        eventually(lambda: site.request().status == 200)
        assert [each.id for each in lab.running("shop")] == [task.id]
