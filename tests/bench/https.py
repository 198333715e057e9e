"""Our proxy beside a hand-configured HAProxy and Traefik, and how soon a new site responds among 500 names.

All three run on the lab's only host, and send to the same task. It is an HAProxy that responds by itself, so that it costs
little. `h2load` runs on this machine. The subjects take turns, and a ratio is the median of the ratios of each round.
The subject `login=` is our proxy again, at a route with that option.
"""

import contextlib
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import NamedTuple

from agent.proxy import process
from tests.bench import uploads
from tests.bench.ours import usable
from tests.support.https.lab import host_programs
from tests.support.https.site import Site
from tests.support.https.visitor import Visitor, enable_console, invitation_link
from tests.support.lab import TestLab, temporary_lab
from tests.support.programs import program
from tests.support.waiting import eventually

DOMAIN, GUARDED = "bench.test", "guarded.test"
NAMES, SERVICES = 500, 10
PORTS = {"swarmctl": 443, "login=": 443, "HAProxy": 1443, "Traefik": 2443}
# Short, so that other work on the machine disturbs all subjects alike. With `--duration`, h2load sometimes never exits.
LOADS = {
    "HTTP/1.1, 32 connections": ("--h1", "--clients=32", "--requests=12800"),
    "HTTP/2, 8 × 4 streams": ("--clients=8", "--max-concurrent-streams=4", "--requests=12800"),
    "HTTP/1.1, 1 connection": ("--h1", "--clients=1", "--requests=2000"),
}
# The task's HAProxy is that of this machine.
MOUNTS = host_programs()
_DEFAULTS = """global
  maxconn 1000
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
"""
TASK = f"""{_DEFAULTS}frontend task
  bind :80
  http-request return status 200 content-type text/plain string {"x" * 1000}
""".replace("global\n", "global\n  nbthread 1\n")
BY_HAND = f"""{_DEFAULTS}frontend https
  bind :{PORTS["HAProxy"]} ssl crt site.pem alpn h2,http/1.1
  option forwardfor
  http-request set-header X-Forwarded-Proto https
  use_backend site if {{ hdr(host) -i {DOMAIN} }}
backend site
  server task ADDRESS:80
"""


class Figures(NamedTuple):
    rate: float  # requests a second
    median: float  # latency in milliseconds
    p99: float
    cpu: float  # microseconds of the proxy for each request


def main(runs: int) -> None:
    usable()
    uploads.main(runs)
    with temporary_lab(1, 0, with_registry=False) as lab, tempfile.TemporaryDirectory(prefix="swarm-bench-") as name:
        directory = Path(name)
        lab.build_web()
        (directory / "task.cfg").write_text(TASK)
        lab.swarmctl("config", "create", "task", str(directory / "task.cfg"))
        _create(lab, "bench", f"{GUARDED},login=@admins", DOMAIN)
        guarded = (f"--header=cookie: {_logged_in(lab)}", f"https://{GUARDED}/")
        with _subjects(lab, directory) as subjects:
            found: dict[tuple[str, str], list[Figures]] = defaultdict(list)
            for _, load, (subject, pids) in product(range(runs), LOADS, subjects.items()):
                arguments = LOADS[load] + (guarded if subject == "login=" else (f"https://{DOMAIN}/",))
                found[load, subject].append(_measure(lab, PORTS[subject], arguments, pids, directory / "log"))
        _report(found)
        _new_sites(lab, runs)


def _create(lab: TestLab, name: str, *domains: str) -> float:
    """Returns the seconds from the start of `service create` until the last domain responds."""
    site = Site(domains[-1], lab.host("m1").address)
    began = time.monotonic()
    routes = (f"--domain={domain}" for domain in domains)
    command = ("/usr/sbin/haproxy", "-f", "/task")
    lab.swarmctl("service", "create", "--detach", f"--name={name}", *routes, "--config=task", *MOUNTS, "web", *command)
    eventually(lambda: site.request().status == 200, timeout=300, period=0.02)
    return time.monotonic() - began


def _logged_in(lab: TestLab) -> str:
    """Returns the cookie for GUARDED."""
    enable_console(lab, "console.test")
    visitor = Visitor(lab.host("m1").address)
    visitor.log_in(invitation_link(lab, "bench", "--admin"))
    assert visitor.open(f"https://{GUARDED}/").status == 200
    return visitor.cookie_header(GUARDED)


@contextlib.contextmanager
def _subjects(lab: TestLab, directory: Path) -> Iterator[dict[str, list[int]]]:
    """Starts the other proxies. Yields the processes of each subject."""
    host, (task,) = lab.host("m1"), lab.wait_running("bench", 1)
    address = re.findall(r"inet ([\d.]+)", lab.inside(task.id, "ip", "-4", "addr"))[-1]  # ingress comes last
    ours = [each.pid for each in process.find(host.run_directory / "proxy", process.ACTIVE)]
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
         "-subj", f"/CN={DOMAIN}", "-keyout", "site.pem.key", "-out", "site.pem"],
        cwd=directory, check=True, capture_output=True,
    )  # fmt: skip
    (directory / "haproxy.cfg").write_text(BY_HAND.replace("ADDRESS", address))
    commands = {"HAProxy": ["haproxy", "-f", "haproxy.cfg"]}
    traefik = str(program("traefik"))
    routers = {"site": {"rule": f"Host(`{DOMAIN}`)", "service": "site", "tls": {}}}
    services = {"site": {"loadBalancer": {"servers": [{"url": f"http://{address}"}]}}}
    tls = {"certificates": [{"certFile": "site.pem", "keyFile": "site.pem.key"}]}
    (directory / "sites.yaml").write_text(json.dumps({"http": {"routers": routers, "services": services}, "tls": tls}))
    commands["Traefik"] = [
        traefik, f"--entrypoints.https.address=:{PORTS['Traefik']}", "--providers.file.filename=sites.yaml",
        "--global.checknewversion=false", "--global.sendanonymoususage=false",
    ]  # fmt: skip
    with contextlib.ExitStack() as stack:
        subjects = {"swarmctl": ours, "login=": ours}
        for name, command in commands.items():
            enter = ["nsenter", f"--net={host.namespace_path}"]
            # A session of its own, as our proxy has: the kernel may share the CPUs out by session.
            started = subprocess.Popen([*enter, *command], cwd=directory, stdout=sys.stderr, start_new_session=True)
            stack.enter_context(started)
            stack.callback(started.kill)
            subjects[name] = [started.pid]
            eventually(lambda name=name: Site(DOMAIN, host.address, port=PORTS[name]).request().status == 200)
        yield subjects


def _cpu_seconds(pids: list[int]) -> float:
    threads = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


def _measure(lab: TestLab, port: int, load: tuple[str, ...], pids: list[int], log: Path) -> Figures:
    log.unlink(missing_ok=True)
    before = _cpu_seconds(pids)
    command = ["h2load", f"--log-file={log}", f"--connect-to={lab.host('m1').address}:{port}", *load]
    output = subprocess.run(
        command, check=True, capture_output=True, text=True, timeout=120, start_new_session=True
    ).stdout
    cpu = _cpu_seconds(pids) - before
    requests = [line.split() for line in log.read_text().splitlines()]
    assert " 0 failed" in output and {status for _, status, _ in requests} == {"200"}, output
    (rate,) = re.findall(r"finished in .*, ([\d.]+) req/s", output)
    latency = statistics.quantiles((int(microseconds) / 1000 for _, _, microseconds in requests), n=100)
    return Figures(float(rate), latency[49], latency[98], cpu * 1e6 / len(requests))


def _report(found: dict[tuple[str, str], list[Figures]]) -> None:
    print(
        f"{'medians':36}{'requests/s':>11}{'p50 ms':>8}{'p99 ms':>8}{'CPU µs':>8}   ours ÷ theirs: rate (min–max), CPU"
    )
    for (load, subject), rounds in found.items():
        rate, median, p99, cpu = map(statistics.median, zip(*rounds, strict=True))
        line = f"{load:26}{subject:10}{rate:11.0f}{median:8.2f}{p99:8.2f}{cpu:8.0f}"
        if subject != "swarmctl":
            pairs = list(zip(found[load, "swarmctl"], rounds, strict=True))
            rates = [ours.rate / theirs.rate for ours, theirs in pairs]
            cost = statistics.median(ours.cpu / theirs.cpu for ours, theirs in pairs)
            line += f"   {statistics.median(rates):.2f} ({min(rates):.2f}–{max(rates):.2f}), {cost:.2f}"
        print(line, flush=True)


def _new_sites(lab: TestLab, runs: int) -> None:
    def measure(names: str, prefix: str) -> None:
        seconds = [_create(lab, f"{prefix}{number}", f"{prefix}{number}.test") for number in range(runs)]
        spread = f"{statistics.median(seconds):.2f} s ({min(seconds):.2f}–{max(seconds):.2f})"
        print(f"from `service create` to the first response, beside {names}: {spread}", flush=True)

    measure("a few names", "early")
    for service in range(SERVICES):
        _create(lab, f"many{service}", *(f"n{number}.many{service}.test" for number in range(NAMES // SERVICES)))
    measure(f"{NAMES} names of {SERVICES} services", "late")
