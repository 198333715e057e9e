"""Tests on Debian servers with systemd, sshd and a firewall (tests/support/servers)."""

from collections.abc import Generator, Iterator

import pytest

from tests.support.servers import Site, servers
from tests.support.waiting import eventually


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the journals' last lines to the report of a failed test, because the servers are removed afterwards."""
    report = yield
    if report.failed and report.when == "call":
        used: dict[str, object] = getattr(item, "funcargs", {})
        for site in {id(value): value for value in used.values() if isinstance(value, Site)}.values():
            report.sections.extend(site.journals().items())
    return report


@pytest.fixture(scope="package")
def shared_site() -> Iterator[Site]:
    with servers(["bookworm", "trixie", "bookworm"], installed=True) as site:
        site.form_swarm()
        site.hosts[0].swarmctl("swarm", "update", "--proxy-constraint-add", "node.platform.os==linux")
        yield site


@pytest.fixture
def swarm(shared_site: Site) -> Iterator[Site]:
    """A manager and two workers behind ufw, all proxy nodes, with the image `web`. Tests share it, so each must undo
    its changes to the servers. The fixture boots servers that are off, and removes services and containers."""
    yield shared_site
    shared_site.each(lambda host: host.running or host.boot())
    shared_site.wait_ready()
    shared_site.hosts[0].run("swarmctl service ls -q | xargs -r swarmctl service rm")
    for host in shared_site.hosts:
        host.run("swarmctl ps -aq | xargs -r swarmctl rm -f", check=False)  # a task may vanish meanwhile
    eventually(lambda: not any(host.swarmctl("ps", "-q").stdout for host in shared_site.hosts), timeout=120)
