"""How long five hosts need for a new image, from peers and from a registry, and how often 200 hosts download one.

Each round has a new image: half random bytes and half text, so that it compresses about as real images do. The time runs from
`service create` until a task runs on each of the five hosts.
"""

import io
import random
import statistics
import tarfile
import tempfile
import time
from pathlib import Path

from orchestrator.lab.quickstart import BUSYBOX
from tests.bench.ours import usable
from tests.support.lab import TestLab, temporary_lab
from tests.support.simulations.image_distribution import Swarm
from tests.support.waiting import eventually

RECEIVERS = 5
SIMULATED_HOSTS = 200
TIMEOUT = 1800.0
_FILE_BYTES = 500_000


def main(megabytes: int, runs: int) -> None:
    usable()
    for source in ("a registry", "peers"):
        with temporary_lab(1, RECEIVERS, with_registry=source == "a registry") as lab:
            seconds = [_round(lab, megabytes, number) for number in range(runs)]
        spread = f"{statistics.median(seconds):.1f} s ({min(seconds):.1f}–{max(seconds):.1f})"
        print(f"{megabytes} MB to {RECEIVERS} hosts from {source}: {spread}", flush=True)
    calm, troubled = Swarm(SIMULATED_HOSTS), Swarm(SIMULATED_HOSTS)
    calm.run(calm.names)
    troubled.faults = ["fails", "hangs", "dies"]
    troubled.run(troubled.names, troubled.change_leader(10))
    print(f"outside downloads for {SIMULATED_HOSTS} simulated hosts: {calm.downloads}")
    print(f"the same if the first three go wrong and the leader changes: {troubled.downloads}")


def _round(lab: TestLab, megabytes: int, number: int) -> float:
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        archive = Path(directory, "image.tar")
        _write_archive(archive, megabytes, random.Random(number))
        lab.swarmctl("image", "import", "--quiet", str(archive), "large", node="m1", timeout=TIMEOUT)
    began = time.monotonic()
    lab.swarmctl(
        "service", "create", "--detach", "--name=large", "--mode=global", "--constraint=node.role==worker",
        "--stop-signal=KILL", "large", "/busybox", "sleep", "100000",
    )  # fmt: skip
    eventually(lambda: len(lab.running("large")) == RECEIVERS, timeout=TIMEOUT, period=0.5)
    seconds = time.monotonic() - began
    lab.remove_services()
    lab.swarmctl("system", "prune", "--all", "--force", timeout=TIMEOUT)
    return seconds


def _write_archive(archive: Path, megabytes: int, chance: random.Random) -> None:
    text = b"".join(b"line %d of some source file\n" % number for number in range(20_000))[:_FILE_BYTES]
    with tarfile.open(archive, "w") as tar:
        tar.add(Path(BUSYBOX).resolve(), "busybox")
        for number in range(megabytes * 1_000_000 // _FILE_BYTES):
            member = tarfile.TarInfo(f"file{number}")
            member.size = _FILE_BYTES
            tar.addfile(member, io.BytesIO(text if number % 2 else chance.randbytes(_FILE_BYTES)))
