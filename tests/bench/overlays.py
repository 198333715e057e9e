"""`python -m tests.bench.overlays`: TCP between containers on two hosts, on plain and encrypted overlays, ours and Docker's.

iperf3 runs in the containers' network namespaces. The overlays alternate in each round. The kernel needs WireGuard and ESP;
if it lacks them, `python -m tests.machines tests.bench.overlays` runs this in an emulated machine.
`--without-docker` needs neither, and then measures `wireguard-go`.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.bench.docker_swarm import IMAGE, DockerSwarm
from tests.support.lab import temporary_lab
from tests.support.waiting import eventually

SECONDS = 4  # of one transfer
STREAMS = (1, 4)
TIMEOUT = 900  # an emulated machine is slow


@dataclass(frozen=True)
class Overlay:
    name: str
    client: int  # a process in the network namespace of each container
    server: int
    address: str  # the server's


def overlays(product: str, number: int, command: Callable[..., str], *image: str) -> list[Overlay]:
    """A plain and an encrypted overlay, with a container on each host. `command` is the product's command line.

    `image`: the options that the image needs, and its name."""
    prefixes = {"plain": f"10.77.{number}.", "encrypted": f"10.78.{number}."}
    for kind, prefix in prefixes.items():
        options = ["--opt", "encrypted"] if kind == "encrypted" else []
        command("network", "create", "--driver", "overlay", "--subnet", f"{prefix}0/24", *options, kind)
    mark = f"{os.getpid()}{number}00000"  # an argument that no other process has
    command(
        "service", "create", "--detach", "--name", "ends", "--mode", "global", "--stop-signal", "KILL",
        "--endpoint-mode", "dnsrr", "--network", "plain", "--network", "encrypted", *image, "/bin/sleep", mark,
    )  # fmt: skip

    def containers() -> list[int]:
        found = subprocess.run(["pgrep", "-xf", f"/bin/sleep {mark}"], capture_output=True, check=False).stdout.split()
        assert len(found) == 2, found
        return [int(pid) for pid in found]

    client, server = eventually(containers, timeout=TIMEOUT, period=1)
    links = json.loads(subprocess.check_output(inside(server, "ip", "-json", "-4", "address")))
    addresses = [address["local"] for link in links for address in link["addr_info"]]
    return [
        Overlay(f"{product} {kind}", client, server, next(each for each in addresses if each.startswith(prefix)))
        for kind, prefix in prefixes.items()
    ]


def inside(pid: int, *command: str) -> list[str]:
    return ["nsenter", f"--target={pid}", "--net", *command]


def busy_seconds() -> float:
    """The CPU time of the whole machine, because the kernel encrypts outside the sending process."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def transfer(overlay: Overlay, streams: int) -> tuple[float, float]:
    """Mbit/s, and milliseconds of CPU time for each MB, at both ends together."""
    command = ["iperf3", "--json", "--client", overlay.address, f"--time={SECONDS}", f"--parallel={streams}"]
    before = busy_seconds()
    done = subprocess.run(inside(overlay.client, *command), capture_output=True, timeout=120, check=False)
    received = json.loads(done.stdout)["end"]["sum_received"]
    return received["bits_per_second"] / 1e6, (busy_seconds() - before) * 1e9 / received["bytes"]


@contextlib.contextmanager
def prepared(*, with_docker: bool) -> Iterator[list[Overlay]]:
    with contextlib.ExitStack() as stack:
        if with_docker:
            docker = DockerSwarm(2, 1)
            stack.callback(docker.down)
            docker.up()
        lab = stack.enter_context(temporary_lab(1, 1, with_registry=False))
        swarmctl = partial(lab.swarmctl, timeout=TIMEOUT)
        swarmctl("swarm", "update", "--dispatcher-heartbeat", "60s")  # for a slow machine
        lab.import_busybox("idle", "sleep")
        found = overlays("swarmctl", 1, swarmctl, "idle")
        if with_docker:
            found += overlays("docker", 2, partial(docker.docker, 1), "--no-resolve-image", IMAGE)
        for overlay in found:
            command = inside(overlay.server, "iperf3", "--server", "--bind", overlay.address)
            stack.callback(stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)).kill)
            eventually(partial(transfer, overlay, 1), timeout=TIMEOUT, period=1)
        if with_docker:
            stack.enter_context(docker.paused())  # so that the CPU time is that of the transfers
        for host, manager in (("m1", True), ("m1", False), ("w1", False)):
            stack.enter_context(lab.paused(host, manager=manager))
        yield found


def main(runs: int = 9, *, with_docker: bool = True) -> None:
    base = "docker encrypted" if with_docker else "swarmctl plain"
    with prepared(with_docker=with_docker) as found:
        for streams in STREAMS:
            rounds = [{each.name: transfer(each, streams) for each in found} for _ in range(runs)]
            print(f"{streams} connections, medians of {runs} rounds; the ratios are taken within each round")
            for name in rounds[0]:
                rates, costs = zip(*(each[name] for each in rounds), strict=True)
                ratios = [each[name][0] / each[base][0] for each in rounds]
                print(
                    f"{name:20}{statistics.median(rates):8.0f} Mbit/s{statistics.median(costs):8.1f} ms of CPU/MB"
                    f"{statistics.median(ratios):8.2f} times {base} ({min(ratios):.2f} to {max(ratios):.2f})"
                )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--without-docker", action="store_true")
    main(with_docker=not parser.parse_args().without_docker)
