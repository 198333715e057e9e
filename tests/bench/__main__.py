"""`./dev bench [--vs-docker] [--runs N] [--sizes 1,10,30,100]`: rounds of the scenarios, alternating between the subjects.

`./dev bench --raft [--runs N]` measures the replicated log alone: see `tests.bench.raft`.
`./dev bench --failover [--trials N]` measures how long a lost leader costs writes: see `tests.bench.failover`.
`./dev bench --scale [--hosts N --tasks M]` measures large swarms with simulated hosts: see `tests.bench.scale`.
`./dev bench --scale --join [--hosts N]` measures how long hosts take to join: see `tests.bench.scale.joins`.
`./dev bench --images [--megabytes N]` measures how fast an image spreads: see `tests.bench.images`.
`./dev bench --https` measures the proxy beside HAProxy and Traefik: see `tests.bench.https`.
`./dev bench --dashboard SERVICES` measures whether the web page stays smooth: see `tests.bench.dashboard`."""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from pathlib import Path

from tests.bench import builds, dashboard, engine, failover, https, images, raft, stack, uploads, volumes
from tests.bench.docker_swarm import DockerSwarm
from tests.bench.ours import Ours, usable
from tests.bench.scale import table as scale
from tests.bench.scenarios import Figures, create, plan
from tests.bench.subject import Missed, Subject

NETWORK = "benchnet"
REST = 1.0  # seconds before each scenario: daemons still tidy up when the last container is gone


def say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench", description=__doc__)
    parser.add_argument("--vs-docker", action="store_true", help="a real Docker Swarm beside ours, round by round")
    parser.add_argument("--engine", action="store_true", help="only `docker run` and `docker cp`, on one host")
    parser.add_argument("--builds", action="store_true", help="only builds; with --vs-docker beside Docker 26")
    parser.add_argument("--same-client", action="store_true", help="only create services, with `docker` for both")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--sizes", default="1,10,30,100", help="replicas for the create scenario")
    parser.add_argument(
        "--raft", action="store_true", help="only the replicated log of three managers, against its targets"
    )
    parser.add_argument("--failover", action="store_true", help="only how long writes wait when a leader is lost")
    parser.add_argument("--trials", type=int, default=30, help="of each kind, with --failover")
    parser.add_argument("--stack", action="store_true", help="only what stacks of 10 and 100 services cost the agents")
    parser.add_argument("--scale", action="store_true", help="only large swarms: real managers, simulated hosts")
    parser.add_argument("--join", action="store_true", help="with --scale: only what it costs that 3,000 hosts join")
    parser.add_argument("--hosts", type=int, help="with --scale: one size instead of four")
    parser.add_argument("--tasks", type=int, help="with --scale")
    parser.add_argument("--managers", type=int, help="with --scale (default: 1, and 3 for more than 1,000 hosts)")
    parser.add_argument(
        "--dashboard", type=int, metavar="SERVICES", help="only how smooth the web page is with so many"
    )
    parser.add_argument("--volumes", type=Path, metavar="DIRECTORY", help="only copies of a volume on this disk")
    parser.add_argument("--gigabytes", type=int, default=10, help="with --volumes")
    parser.add_argument("--files", type=int, default=300_000, help="with --volumes")
    parser.add_argument("--images", action="store_true", help="only a large image, from peers and from a registry")
    parser.add_argument("--megabytes", type=int, default=500, help="with --images")
    parser.add_argument("--https", action="store_true", help="only the proxy, beside HAProxy and Traefik")
    parser.add_argument("--uploads", action="store_true", help="only the first part of --https: a distant upload")
    options = parser.parse_args()
    if options.uploads:
        uploads.main(options.runs)
    elif options.https:
        https.main(options.runs)
    elif options.images:
        images.main(options.megabytes, options.runs)
    elif options.volumes:
        volumes.main(options.volumes, options.gigabytes, options.files)
    elif options.dashboard:
        dashboard.main(options.dashboard)
    elif options.stack:
        stack.main()
    elif options.scale and options.join:
        scale.join(options.hosts, options.managers)
    elif options.scale:
        scale.main(options.hosts, options.tasks, options.managers)
    elif options.failover:
        failover.main(options.trials)
    elif options.raft:
        raft.main(options.runs)
    else:
        if not options.builds:
            compare(options)
        if options.builds or (options.vs_docker and not options.engine and not options.same_client):
            compare_builds(options)


def compare_builds(options: argparse.Namespace) -> None:
    usable()
    ours = Ours(1, 1)
    times: dict[tuple[str, str], list[float]] = defaultdict(list)
    try:
        ours.up()
        with builds.subjects(ours, vs_docker=options.vs_docker) as builders:
            for figure, name, seconds in builds.rounds(builders, options.runs):
                times[figure, name].append(seconds)
                say(f"{name:15} {figure:32} {seconds:7.2f} s")
    finally:
        ours.down()
    report(list(builders), times, {}, [])


def compare(options: argparse.Namespace) -> None:
    usable()
    hosts, managers = (1, 1) if options.engine else (5, 3)
    ours = Ours(hosts, managers, same_client=options.same_client)
    subjects: list[Subject] = [ours, *([DockerSwarm(hosts, managers)] if options.vs_docker else [])]
    times: dict[tuple[str, str], list[float]] = defaultdict(list)
    memory: dict[str, tuple[dict[str, int], list[int]]] = {}
    api_memory: list[int] = []
    misses: list[str] = []

    def rounds(scenarios: Sequence[Callable[[Subject], Figures]]) -> None:
        for number, scenario, subject in product(range(1, options.runs + 1), scenarios, subjects):
            time.sleep(REST)
            try:
                for figure, seconds in scenario(subject).items():
                    times[figure, subject.name].append(seconds)
                    say(f"run {number} {subject.name:9} {figure:32} {seconds:7.2f} s")
            except Missed as miss:
                misses.append(f"run {number}: {miss}")
                say(f"MISSED {miss}")
            api_memory.append(ours.api_memory())

    try:
        for subject in subjects:
            say(f"{subject.name}: building a cluster (hosts: {hosts}, managers: {managers})")
            subject.up()
            subject.create_network(NETWORK)
        sizes = [int(size) for size in options.sizes.split(",")]
        if options.same_client:
            rounds([partial(create, replicas=size) for size in sizes])
        elif not options.engine:
            rounds(plan(sizes, NETWORK))
            for subject in subjects:
                subject.create("memory", 10)
                time.sleep(5)
                memory[subject.name] = (subject.memory(), subject.monitor_memory())
                subject.remove("memory")
        unused = ours.api_memory()
        if (options.vs_docker or options.engine) and not options.same_client:
            rounds([engine.runs, engine.streams])
    finally:
        for subject in subjects:
            subject.down()
    report([subject.name for subject in subjects], times, memory, misses)
    if any(api_memory):
        print(f"resident MiB of our Docker API: {unused / 1024:.0f} unused, up to {max(api_memory) / 1024:.0f} in use")


def report(
    names: list[str],
    times: dict[tuple[str, str], list[float]],
    memory: dict[str, tuple[dict[str, int], list[int]]],
    misses: list[str],
) -> None:
    """One line for each figure: median (minimum–maximum) of each subject, and the ratio of the last to the first."""
    header = f"{'seconds: median (min–max)':34}" + "".join(f"{name:>26}" for name in names)
    print(header + ("      ratio" if len(names) > 1 else ""))
    for figure in dict.fromkeys(figure for figure, _ in times):
        cells, medians = "", []
        for name in names:
            values = times[figure, name]
            if values:
                medians.append(statistics.median(values))
                cells += f"{medians[-1]:12.2f} ({min(values):.2f}–{max(values):.2f})".rjust(26)
            else:
                cells += "missed".rjust(26)
        ratio = f"{medians[-1] / medians[0]:10.1f}×" if len(medians) > 1 else ""
        print(f"{figure:34}{cells}{ratio}")
    for name in names:
        if name in memory:
            hosts, monitors = memory[name]
            shown = ", ".join(f"{host} {kib / 1024:.0f}" for host, kib in hosts.items())
            each = f"{statistics.mean(monitors) / 1024:.1f}" if monitors else "–"
            print(f"resident MiB of {name}: {shown}; each container's monitor {each}")
    for miss in misses:
        print(f"missed: {miss}")


if __name__ == "__main__":
    main()
