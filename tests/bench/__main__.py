"""`./dev bench [--vs-docker] [--vs-nomad] [--runs N] [--sizes 1,10,30]`: the scenarios, alternating between the subjects.

`./dev bench --everyday [GROUP…] [--percent N]` times everyday operations beside Docker 26: see `tests.bench.everyday`.
`./dev bench --raft [--runs N]` measures the replicated log alone: see `tests.bench.raft`.
`./dev bench --failover [--trials N]` measures how long a lost leader costs writes: see `tests.bench.failover`.
`./dev bench --scale [--hosts N --tasks M]` measures large swarms with simulated hosts: see `tests.bench.scale`.
`./dev bench --scale --vs-release COMMIT` compares one size with a release: see `tests.bench.scale.comparison`.
`./dev bench --scale --join [--hosts N]` measures how long hosts take to join: see `tests.bench.scale.joins`.
`./dev bench --images [--megabytes N]` measures how fast an image spreads: see `tests.bench.images`.
`./dev bench --loop [--git] [--vs-docker]` measures how soon a changed line is served: see `tests.bench.loop`.
`./dev bench --production` measures a rehearsed push beside a plain one: see `tests.bench.production`.
`./dev bench --idle` measures the CPU time, wake-ups, memory and written bytes of the idle quickstart: see `tests.bench.idle`.
`./dev bench --ageing [DEPLOYMENTS]` compares a swarm after months of work with a new one: see `tests.bench.ageing`.
`./dev bench --drain VOLUMES` measures what a drain costs for each small volume: see `tests.bench.drain`.
`./dev bench --doctor` times `doctor --full` on five hosts: see `tests.bench.doctor`.
`./dev bench --teams` measures a member's list beside an administrator's: see `tests.bench.teams`.
`./dev bench --stalls` measures how long the largest requests hold the leader's event loop: see `tests.bench.stalls`.
`./dev bench --webhook` measures what a push adds to a direct deployment: see `tests.bench.webhooks`.
`./dev bench --rehearsal` measures how long a rehearsal pauses production's writes: see `tests.bench.rehearsal`.
`./dev bench --protection DIRECTORY` measures what backups and copies cost a database: see `tests.bench.protection`.
`./dev bench --https` measures the proxy beside HAProxy and Traefik: see `tests.bench.https`.
`./dev bench --address` and `--autoscaling` measure a floating address and scaling: see `tests.bench.availability`.
`./dev bench --database [--runs N]` measures how long PostgreSQL's failover pauses writes: see `tests.bench.database`.
With `--address`, it does that on test servers.
`./dev bench --hosts-fail [PART…]` measures what a failing host costs a site: see `tests.bench.hosts_fail`.
`./dev bench --gaps [PART…] [--vs-docker]` measures what bad links and dead hosts cost: see `tests.bench.gaps.table`.
`./dev bench --dashboard SERVICES` measures whether the web page stays smooth: see `tests.bench.dashboard`."""

import argparse
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from tests.bench import (
    ageing,
    availability,
    builds,
    dashboard,
    database,
    doctor,
    drain,
    engine,
    failover,
    hosts_fail,
    https,
    idle,
    images,
    loop,
    nomad,
    production,
    protection,
    raft,
    rehearsal,
    stack,
    stalls,
    teams,
    uploads,
    volumes,
    webhooks,
)
from tests.bench.docker_swarm import DockerSwarm
from tests.bench.everyday import table as everyday
from tests.bench.gaps import table as gaps
from tests.bench.ours import Ours, Released, usable
from tests.bench.reporting import report, say
from tests.bench.scale import comparison
from tests.bench.scale import table as scale
from tests.bench.scenarios import NETWORK, Figures, create, on_overlay, plan
from tests.bench.subject import Missed, Subject
from tests.support.releases import RELEASES

REST = 1.0  # seconds before each scenario: daemons still tidy up when the last container is gone


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench", description=__doc__)
    parser.add_argument("--vs-docker", action="store_true", help="a real Docker Swarm beside ours, round by round")
    parser.add_argument("--vs-nomad", action="store_true", help="a real Nomad too, in the scenarios of services")
    releases = [commit for level, commit in RELEASES.items() if level > 5]  # earlier ones need other libraries
    parser.add_argument("--vs-release", choices=releases, help="an earlier release too, round by round")
    parser.add_argument("--overlay", action="store_true", help="only create 10 tasks on an overlay, and update them")
    parser.add_argument("--streams", action="store_true", help="only `docker cp` and `docker run -i`, on one host")
    parser.add_argument("--loop", action="store_true", help="only from a changed line until it is served, over ssh")
    parser.add_argument("--layout", choices=loop.LAYOUTS, help="with --loop: only `COPY . .`, or only two layers")
    parser.add_argument("--git", action="store_true", help="with --loop: also from fresh checkouts, and by pushes")
    parser.add_argument("--production", action="store_true", help="only pushes of the production example")
    parser.add_argument("--idle", action="store_true", help="only what the daemons of the idle quickstart cost")
    parser.add_argument(
        "--ageing", type=int, nargs="?", const=2000, metavar="DEPLOYMENTS", help="only a swarm before and after so many"
    )
    parser.add_argument("--doctor", action="store_true", help="only `doctor --full` on five hosts")
    parser.add_argument("--drain", type=int, metavar="VOLUMES", help="only a drain of so many small volumes")
    parser.add_argument("--engine", action="store_true", help="only `docker run` and `docker cp`, on one host")
    parser.add_argument("--builds", action="store_true", help="only builds; with --vs-docker beside Docker 26")
    parser.add_argument("--same-client", action="store_true", help="only create services, with `docker` for both")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--sizes", help="replicas for the create scenario (1,10,30, and 100 without --vs-nomad)")
    parser.add_argument(
        "--raft", action="store_true", help="only the replicated log of three managers, against its targets"
    )
    parser.add_argument("--failover", action="store_true", help="only how long writes wait when a leader is lost")
    parser.add_argument("--trials", type=int, default=30, help="of each kind, with --failover")
    parser.add_argument("--stack", action="store_true", help="only what stacks of 10 and 100 services cost the agents")
    parser.add_argument("--scale", action="store_true", help="only large swarms: real managers, simulated hosts")
    parser.add_argument("--join", action="store_true", help="with --scale: only what it costs that 3,000 hosts join")
    parser.add_argument(
        "--hosts", type=int, help="with --scale: one size instead of four; with --loop (3), --overlay (5)"
    )
    parser.add_argument("--tasks", type=int, help="with --scale")
    parser.add_argument("--managers", type=int, help="with --scale (default: 1, and 3 for more than 1,000 hosts)")
    parser.add_argument(
        "--dashboard", type=int, metavar="SERVICES", help="only how smooth the web page is with so many"
    )
    parser.add_argument("--volumes", type=Path, metavar="DIRECTORY", help="only copies of a volume on this disk")
    parser.add_argument("--protection", type=Path, metavar="DIRECTORY", help="only copies of a PostgreSQL of 5 GB")
    parser.add_argument("--gigabytes", type=int, default=10, help="with --volumes")
    parser.add_argument("--files", type=int, help="with --volumes (300,000) or --loop (30,000)")
    parser.add_argument("--images", action="store_true", help="only a large image, from peers and from a registry")
    parser.add_argument(
        "--megabytes",
        type=int,
        help="with --images (500), --rehearsal (1000), --production (100), --protection (5000) or --loop (300)",
    )
    parser.add_argument("--https", action="store_true", help="only the proxy, beside HAProxy and Traefik")
    parser.add_argument("--uploads", action="store_true", help="only the first part of --https: a distant upload")
    parser.add_argument("--teams", action="store_true", help="only a member's list of 500 services")
    parser.add_argument("--stalls", action="store_true", help="only how long the largest requests stall the leader")
    parser.add_argument("--webhook", action="store_true", help="only what a webhook adds to a direct deployment")
    parser.add_argument("--rehearsal", action="store_true", help="only a rehearsal of a PostgreSQL with 1 GB")
    parser.add_argument("--address", action="store_true", help="only a floating address whose holder fails or restarts")
    parser.add_argument("--database", action="store_true", help="only PostgreSQL with standbys, whose hosts lose power")
    parser.add_argument("--autoscaling", action="store_true", help="only how soon replicas follow a tripled load")
    parser.add_argument("--hosts-fail", nargs="*", choices=hosts_fail.PARTS, help="only hosts that half work or die")
    parser.add_argument("--gaps", nargs="*", choices=list(gaps.PARTS), help="only gaps in the network, and dead hosts")
    parser.add_argument("--everyday", nargs="*", choices=list(everyday.GROUPS), help="only everyday operations")
    parser.add_argument("--percent", type=int, default=100, help="with --everyday: the size of the large inputs")
    options = parser.parse_args()
    if options.vs_nomad and (
        options.engine or options.streams or options.same_client or options.loop or options.builds
    ):
        parser.error("Nomad has neither Docker's API nor builds; leave out --vs-nomad")
    options.sizes = options.sizes or (
        "1,10,30" if options.vs_nomad else "1,10,30,100"
    )  # Nomad's tasks need much memory
    if options.loop:
        loop.main(
            [options.layout] if options.layout else list(loop.LAYOUTS), hosts=options.hosts or 3, runs=options.runs,
            files=options.files or 30_000, megabytes=options.megabytes or 300, vs_docker=options.vs_docker,
            with_git=options.git,
        )  # fmt: skip
    elif options.everyday is not None:
        everyday.main(options.everyday, options.percent)
    elif options.production:
        production.main(options.megabytes or 100, options.runs)
    elif options.ageing:
        ageing.main(options.ageing, options.runs)
    elif options.doctor:
        doctor.main(options.runs)
    elif options.drain:
        drain.main(options.drain)
    elif options.idle:
        idle.main(options.runs)
    elif options.address and options.database:
        database.on_servers()
    elif options.address:
        availability.address(options.runs)
    elif options.database:
        database.main(options.runs)
    elif options.hosts_fail is not None:
        hosts_fail.main(options.hosts_fail or hosts_fail.PARTS, options.runs)
    elif options.gaps is not None:
        gaps.main(options.gaps, options.runs, vs_docker=options.vs_docker)
    elif options.autoscaling:
        availability.autoscaling()
    elif options.uploads:
        uploads.main(options.runs)
    elif options.rehearsal:
        rehearsal.main(options.megabytes or 1000)
    elif options.teams:
        teams.main(options.runs)
    elif options.stalls:
        stalls.main(options.runs)
    elif options.webhook:
        webhooks.main(options.runs)
    elif options.https:
        https.main(options.runs)
    elif options.images:
        images.main(options.megabytes or 500, options.runs)
    elif options.protection:
        protection.main(options.protection, options.megabytes or 5000, options.runs)
    elif options.volumes:
        volumes.main(options.volumes, options.gigabytes, options.files or 300_000)
    elif options.dashboard:
        dashboard.main(options.dashboard)
    elif options.stack:
        stack.main()
    elif options.scale and options.join:
        scale.join(options.hosts, options.managers)
    elif options.scale and options.vs_release:
        comparison.main(options.vs_release, options.hosts or 3_000, options.tasks or 15_000, options.managers or 3)
    elif options.scale:
        scale.main(options.hosts, options.tasks, options.managers)
    elif options.failover:
        failover.main(options.trials)
    elif options.raft:
        raft.main(options.runs)
    elif options.builds:
        compare_builds(options)
    else:
        compare(options)
        if options.vs_docker and not (options.engine or options.streams or options.same_client or options.overlay):
            compare_builds(options)
            gaps.main((), options.runs, vs_docker=True)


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
    report(list(builders), times)


def compare(options: argparse.Namespace) -> None:
    usable()
    hosts = 1 if options.engine or options.streams else (options.overlay and options.hosts) or 5
    managers = 3 if hosts >= 3 else 1
    ours = Ours(hosts, managers, same_client=options.same_client)
    subjects: list[Subject] = [ours]
    if options.vs_release:
        subjects.append(Released(options.vs_release, hosts, managers, same_client=options.same_client))
    if options.vs_docker:
        subjects.append(DockerSwarm(hosts, managers))
    engines = list(subjects)
    if options.vs_nomad:
        subjects.append(nomad.Nomad(hosts, managers))
    times: dict[tuple[str, str], list[float]] = defaultdict(list)
    memory: dict[str, tuple[dict[str, int], list[int]]] = {}
    api_memory: list[int] = []
    misses: list[str] = []

    def rounds(scenarios: Sequence[Callable[[Any], Figures]], among: Sequence[Subject] = subjects) -> None:
        for number, scenario, subject in product(range(1, options.runs + 1), scenarios, among):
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
        elif options.overlay:
            rounds([partial(on_overlay, network=NETWORK, loses_host=False)])
        elif not (options.engine or options.streams):
            rounds(plan(sizes, NETWORK))
            for subject in subjects:
                subject.create("memory", 10)
            time.sleep(idle.SETTLING)
            for subject in subjects:
                memory[subject.name] = (idle.memory(subject.daemons()), subject.monitor_memory())
            for _, subject in product(range(options.runs), subjects):
                for figure, value in idle.measure(subject.daemons()).items():
                    times[figure, subject.name].append(value)
            for subject in subjects:
                subject.remove("memory")
        unused = ours.api_memory()
        if options.streams:
            rounds([engine.streams])
        elif (options.vs_docker or options.engine) and not (options.same_client or options.overlay):
            rounds([engine.runs, engine.streams], engines)
    finally:
        for subject in subjects:
            subject.down()
    report([subject.name for subject in subjects], times)
    for name, (daemons, monitors) in memory.items():
        shown = ", ".join(f"{host} {kib / 1024:.0f}" for host, kib in daemons.items())
        each = f"{statistics.mean(monitors) / 1024:.1f}" if monitors else "–"
        print(f"MiB of distinct pages of {name}: {shown}; resident MiB of each container's monitor {each}")
    if options.vs_nomad:
        print(nomad.DIFFERENCES)
    for line in misses:
        print(f"missed: {line}")
    if any(api_memory):
        print(f"resident MiB of our Docker API: {unused / 1024:.0f} unused, up to {max(api_memory) / 1024:.0f} in use")


if __name__ == "__main__":
    main()
