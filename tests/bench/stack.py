"""What `stack deploy` costs the agents of five hosts, for stacks of several sizes. Each service has one task."""

import json
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

from orchestrator.lab import hosts
from tests.bench.ours import IMAGE, Ours
from tests.support.lab import TestLab

SIZES = (10, 100)  # services
LIMIT = 300.0  # seconds
REST = 2.0  # seconds in which the agents apply the last changes


def agents_cpu(lab: TestLab) -> float:
    """Seconds of CPU time of all `swarmd` processes, without their child processes."""
    pids = [hosts.processes(host).daemon for host in lab.layout.hosts]
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids if pid)  # what clock_getcpuclockid(3) returns


def deploy(lab: TestLab, services: int) -> tuple[float, float]:
    """Returns the seconds until all tasks run, and the agents' seconds of CPU time."""
    service = {"image": IMAGE, "command": ["/bin/sleep", "100000"], "stop_signal": "SIGKILL"}
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "compose.yaml")
        path.write_text(json.dumps({"services": {f"s{number}": service for number in range(services)}}))
        cpu, began = agents_cpu(lab), time.monotonic()
        lab.swarmctl("stack", "deploy", "--detach=false", "-c", str(path), f"of{services}", timeout=LIMIT)
    seconds = time.monotonic() - began
    time.sleep(REST)
    cpu = agents_cpu(lab) - cpu
    lab.swarmctl("stack", "rm", f"of{services}", timeout=LIMIT)
    lab.wait_consistent({}, timeout=LIMIT)
    time.sleep(REST)
    return seconds, cpu


def main(sizes: Iterable[int] = SIZES) -> None:
    swarm = Ours()
    try:
        swarm.up()
        for services in sizes:
            seconds, cpu = deploy(swarm.lab, services)
            print(f"stack deploy of {services} services: {seconds:.1f} s, agents' CPU {cpu:.2f} s", flush=True)
    finally:
        swarm.down()


if __name__ == "__main__":
    main()
