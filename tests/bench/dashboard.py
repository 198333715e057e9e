"""`./dev bench --dashboard SERVICES`: whether the dashboard stays smooth with so many services on 100 nodes.

The managers' API is real and holds the state in memory. `swarmctl dashboard` serves the page, and Chromium shows it while
tasks fail and recover.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Page, sync_playwright
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, SetTaskStatus
from tests.support.chromium import CHROMIUM
from tests.support.lab import SWARMCTL
from tests.support.managers.api import ServedApi, web

NODES = 100
REPLICAS = 5
CHANGES = 40
PERIOD = 0.5  # seconds between two changes
BATCH = 500  # objects in one transaction
FAILED = types.TaskStatus(state=types.TASK_STATE_FAILED, message="exit code 1")
# Notes how long the page could not draw or react: the gaps between two frames.
WATCH_FRAMES = """() => {
  window.gaps = [];
  let last = performance.now();
  const frame = (now) => { window.gaps.push(now - last); last = now; requestAnimationFrame(frame); };
  requestAnimationFrame(frame);
}"""


def main(services: int) -> None:
    with tempfile.TemporaryDirectory() as directory, ServedApi(Path(directory) / "control.sock") as api:
        api.api.clock.advance(time.time() - api.api.clock.wall())  # the page uses the real time
        nodes = [_node(number) for number in range(NODES)]
        made = [_service(number) for number in range(services)]
        tasks = [_task(service, slot) for service in made for slot in range(1, REPLICAS + 1)]
        objects = [Create(each) for each in (*nodes, *made, *tasks)]
        for start in range(0, len(objects), BATCH):
            api.commit(objects[start : start + BATCH])
        _remember_failures(api, tasks)
        with _opened(api.host) as (page, seconds, pid):
            print(
                f"{services} services, {len(tasks)} tasks, {NODES} nodes: first page after {seconds:.1f} s", flush=True
            )
            page.evaluate(WATCH_FRAMES)
            managers, dashboard = time.process_time(), _cpu_seconds(pid)
            delays = sorted(_seconds_until_red(api, page, task) for task in tasks[:: len(tasks) // CHANGES][:CHANGES])
            gaps = sorted(page.evaluate("window.gaps"))
            managers, dashboard = time.process_time() - managers, _cpu_seconds(pid) - dashboard
        print(f"a failed task is red after {delays[len(delays) // 2]:.2f} s, at most {delays[-1]:.2f} s")
        print(
            f"CPU time for each change: dashboard {1000 * dashboard / len(delays):.0f} ms, "
            f"managers {1000 * managers / len(delays):.0f} ms"
        )
        slow = sum(gap > 50 for gap in gaps)
        print(f"longest time without a new frame {gaps[-1]:.0f} ms; {slow} of {len(gaps)} frames took over 50 ms")


def _seconds_until_red(api: ServedApi, page: Page, task: types.Task) -> float:
    began = time.monotonic()
    api.commit([SetTaskStatus(task.id, FAILED)])
    page.wait_for_selector(f"#c-{task.id}.bad", state="attached")
    seconds = time.monotonic() - began
    time.sleep(max(0.0, PERIOD - seconds))
    return seconds


def _cpu_seconds(pid: int) -> float:
    """The CPU time that the process has used."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _remember_failures(api: ServedApi, tasks: list[types.Task]) -> None:
    """Every service had its problems in the last hours, so all curves have something to draw."""
    snapshot, now = api.api.snapshot, api.api.clock.wall()
    for minutes in range(300, 0, -10):
        failed = [SetTaskStatus(task.id, FAILED) for task in tasks[minutes // 10 % 7 :: 7]]
        api.api.health.observe(snapshot.with_changes(failed), now - 60 * minutes)
        api.api.health.observe(snapshot, now - 60 * (minutes - 5))


def _node(number: int) -> types.Node:
    return types.Node(
        id=f"node{number}",
        number=number + 2,
        role=types.NODE_ROLE_WORKER,
        description=types.NodeDescription(hostname=f"host{number}", address=f"192.0.2.{number}"),
        status=types.NodeStatus(state=types.NODE_STATE_READY),
    )


def _service(number: int) -> types.Service:
    return types.Service(id=f"service{number}", spec=web(f"service{number}", replicas=REPLICAS))


def _task(service: types.Service, slot: int) -> types.Task:
    return types.Task(
        id=f"{service.id}x{slot}",
        service_id=service.id,
        service_name=service.spec.name,
        slot=slot,
        node_id=f"node{hash((service.id, slot)) % NODES}",
        desired_state=types.TASK_STATE_RUNNING,
        status=types.TaskStatus(state=types.TASK_STATE_RUNNING),
    )


@contextmanager
def _opened(host: str) -> Iterator[tuple[Page, float, int]]:
    """The first page of `swarmctl dashboard`, the seconds that it took, and the id of the command's process."""
    command = [str(SWARMCTL), "--host", host, "dashboard", "--no-browser"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process, sync_playwright() as playwright:
        assert process.stdout is not None
        link = process.stdout.readline().strip()
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        page = browser.new_page()
        began = time.monotonic()
        page.goto(link)
        yield page, time.monotonic() - began, process.pid
        browser.close()
        process.terminate()
