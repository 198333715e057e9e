"""`./dev bench --doctor`: how long `doctor --full` takes on five encrypted hosts."""

import time

from tests.bench.reporting import report, say
from tests.soak import maintenance
from tests.support.lab import temporary_lab


def main(runs: int) -> None:
    times = []
    with temporary_lab(3, 2, with_registry=False, encrypted=True) as lab:
        maintenance.seal(lab)
        lab.use_default_heartbeat()
        for _ in range(runs):
            began = time.monotonic()
            table = lab.swarmctl("doctor", "--full", timeout=600)
            times.append(time.monotonic() - began)
            say(table)
    report(["swarmctl"], {("doctor --full", "swarmctl"): times})
