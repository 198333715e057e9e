"""Measures the CPU time of a drain for each small volume: `./dev bench --drain VOLUMES`.

A worker gets that many volumes of 20 kB, and a quarter of them keep their tasks. The drain moves all to the manager.
The figure covers the daemons of both hosts and their children, less what they take while idle.
"""

import json
import tempfile
import time
from pathlib import Path

from tests.bench.idle import cpu_seconds
from tests.bench.ours import daemons_of
from tests.bench.subject import Missed, wait
from tests.support.lab import TestLab, isolate, temporary_lab

FILE_BYTES = 20_000
IDLE_SECONDS = 5.0
TIMEOUT = 1800.0
_WRITE_ONCE = f"[ -s /data/file ] || head -c {FILE_BYTES} /dev/urandom > /data/file; exec sleep 100000"


def main(count: int) -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        written = _fill_worker(lab, count)
        time.sleep(IDLE_SECONDS)
        before = _cpu(lab)
        time.sleep(IDLE_SECONDS)
        began, start = time.monotonic(), _cpu(lab)
        lab.swarmctl("node", "drain", "w1", timeout=TIMEOUT)
        time.sleep(IDLE_SECONDS)  # the hosts tidy up
        seconds, end = time.monotonic() - began, _cpu(lab)
        if _contents(lab, "m1") != written:
            raise Missed("the drain has not moved all contents")
    idle = {host: (start[host] - before[host]) * seconds / IDLE_SECONDS for host in start}
    used = {host: 1000 * (end[host] - start[host] - idle[host]) / count for host in start}
    print(f"a drain of {count} volumes took {seconds - IDLE_SECONDS:.1f} s")
    print(f"CPU time for each volume: {sum(used.values()):.0f} ms, and {used['w1']:.0f} ms of that on its source")


def _fill_worker(lab: TestLab, count: int) -> dict[str, bytes]:
    """Returns the contents of the volumes."""
    names = [f"v{number}" for number in range(count)]
    service = {"image": "writer", "command": ["sh", "-c", _WRITE_ONCE], "stop_signal": "SIGKILL"}
    services = {name: service | {"volumes": [f"{name}:/data"]} for name in names}
    lab.import_busybox("writer", "sh", "head", "sleep")
    lab.swarmctl("node", "update", "--availability", "pause", "m1")
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        json.dump({"services": services, "volumes": dict.fromkeys(names)}, file)
        file.flush()
        lab.swarmctl("stack", "deploy", "--quiet", "-c", file.name, "small", timeout=TIMEOUT)
    wait(lambda: list(map(len, _contents(lab, "w1").values())) == [FILE_BYTES] * count, "all volumes are written")
    lab.swarmctl("service", "rm", *(f"small_{name}" for name in names[count // 4 :]), timeout=TIMEOUT)
    wait(lambda: len(lab.containers()) == count // 4, "the other tasks have stopped")
    lab.swarmctl("node", "update", "--availability", "active", "m1")
    return _contents(lab, "w1")


def _contents(lab: TestLab, host: str) -> dict[str, bytes]:
    volumes = Path(lab.host(host).state_directory, "volumes")
    return {file.parent.name: file.read_bytes() for file in volumes.glob("small_*/file")}


def _cpu(lab: TestLab) -> dict[str, float]:
    return {host: cpu_seconds({host: pids}) for host, pids in daemons_of(lab).items()}
