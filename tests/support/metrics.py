"""Reads metrics in tests."""

import ssl
import subprocess
import urllib.request

from swarm.network.addresses import join_address

from orchestrator.lab.layout import LabHost

PROMTOOL = "promtool"


def scrape(host: LabHost, port: int, path: str = "/metrics") -> bytes:
    """Asks a daemon of a lab, as Prometheus would."""
    token = {"Authorization": f"Bearer {host.metrics_token.read_text().strip()}"}
    unverified = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
    request = urllib.request.Request(f"https://{join_address(host.address, port)}{path}", headers=token)
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), unverified).open(request, timeout=30) as page:
        return page.read()


def samples(page: bytes) -> dict[str, float]:
    """The value of each sample, for example by `swarm_tasks{state="running"}`."""
    lines = [line.rpartition(" ") for line in page.decode().splitlines() if not line.startswith("#")]
    assert len({name for name, _, _ in lines}) == len(lines), "a sample is on the page twice"
    return {name: float(value) for name, _, value in lines}


def check_format(page: bytes) -> None:
    """Prometheus' own tool must accept the page and the names of its metrics."""
    done = subprocess.run([PROMTOOL, "check", "metrics"], input=page, capture_output=True, timeout=30, check=False)
    assert done.returncode == 0 and not done.stderr, (done.stdout + done.stderr).decode()
