"""`swarm upgrade` from a laptop: from the previous release that pip or apt installed, and between two builds of one release.

An older release is refused, and takes the guide's other route."""

import json
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.version import VERSION

from orchestrator.servers.package.building import own_build
from tests import ROOT
from tests.support.releases import KNOWN_ERRORS, Program
from tests.support.servers import Host, Site, images, load, servers
from tests.support.servers.site import WEB
from tests.support.waiting import eventually
from tests.support.wheels import write_wheel

TIMEOUT = 900  # seconds until a test gives up
RELEASE, PACKAGE = "/opt/swarmctl/", f"/usr/lib/swarmctl/{VERSION}+"
# Each request looks up the name again.
CALLER = "trap exit TERM; while :; do wget -q -O /dev/null http://web/ 2>&1 && echo answered; usleep 100000; done"
ONLY_THE_RELEASE_STARTS = "[Service]\nExecStartPre=/bin/sh -c '! readlink /usr/lib/swarmctl/current | grep /usr/lib'\n"
FAILING_LOOP = "async def watch_host(*_):\n    raise RuntimeError('a fault of this version')\n"
DROP_IN = "/etc/systemd/system/swarmd.service.d/broken.conf"


@pytest.fixture
def site() -> Iterator[Site]:
    """Two locked managers and a worker. The laptop's context knows only the first manager."""
    with servers(["bookworm", "trixie", "bookworm"], released=True) as made:
        first, second, third = made.hosts
        ports = "ufw allow 2377,2378,7946/tcp; ufw allow 4789,7947,7948/udp"
        ports += "; ufw route allow in on sw+; ufw route allow out on sw+"
        made.each(lambda host: host.run(ports))
        first.swarmctl("swarm", "init", "--advertise-addr", first.address, "--dispatcher-heartbeat", "20s")
        for host, role in ((second, "manager"), (third, "worker")):
            token = first.swarmctl("swarm", "join-token", "--quiet", role).stdout.strip()
            host.swarmctl("swarm", "join", "--advertise-addr", host.address, "--token", token, f"{first.address}:2377")
        made.wait_ready()
        first.swarmctl("swarm", "update", "--autolock=true")
        first.run(WEB)
        use_context(made)
        eventually(lambda: first.swarmctl("status"), timeout=TIMEOUT)
        yield made


def use_context(site: Site) -> None:
    site.laptop.swarmctl("context", "create", "shop", "--host", f"ssh://root@{site.hosts[0].name}")
    site.laptop.swarmctl("context", "use", "shop")


def form_released_swarm(site: Site, package: Path) -> None:
    """Installs the package of a release. Its swarm has the service `web`."""
    site.each(lambda host: host.put("/tmp/released.deb", package))
    site.each(lambda host: host.install("/tmp/released.deb"))
    site.form_swarm()
    use_context(site)
    site.hosts[0].swarmctl(
        "service", "create", "--quiet", "--update-monitor=0s", "--publish=8080:80", "--mode=global", "--name=web", "web"
    )


def current(host: Host) -> str:
    """The directory of the version that the host starts."""
    return host.run("readlink /usr/lib/swarmctl/current").stdout.strip()


def upgrade(site: Site, *flags: str, code: int = 0) -> str:
    done = site.laptop.swarmctl("swarm", "upgrade", *flags, check=False, timeout=TIMEOUT)
    assert done.returncode == code, done.stdout + done.stderr
    print(done.stdout + done.stderr)  # for the report of a failure
    return done.stdout + done.stderr


def refused_way_back(host: Host) -> str:
    """The error of the guide's command for one host."""
    before = current(host)
    done = host.run(
        "/usr/lib/swarmctl/package/bin/swarmctl system install --use /usr/lib/swarmctl/previous", check=False
    )
    assert (done.returncode, current(host)) == (10, before), done
    return " ".join(done.stderr.split())


def cluster(site: Site) -> dict[str, Any]:
    """The swarm's spec, as Docker's API shows it."""
    return json.loads(site.hosts[0].run("curl -sf --unix-socket /run/docker.sock http://docker/swarm").stdout)["Spec"]


def level(site: Site) -> int:
    script = "rm -f state; swarmctl swarm snapshot save state >&2; swarmctl swarm snapshot inspect --format json state"
    return int(json.loads(site.hosts[0].run(script).stdout)["feature_level"])


def check_code(host: Host, directory: str) -> None:
    """All of our processes run from this directory."""
    host.run("curl -sf --unix-socket /run/docker.sock http://docker/_ping")

    def running() -> str:
        lines = host.run("ps -ww -eo args").stdout.splitlines()
        ours = [line for line in lines if re.match(r"\S*swarmctl\S*/bin/python", line)]
        assert all(line.startswith(directory) for line in ours), ours
        return "\n".join(ours)

    found = eventually(running, timeout=60)
    assert all(name in found for name in ("swarmd", "agent.network.resolver", "orchestrator.docker_api")), found


def containers(site: Site) -> list[str]:
    """The process of each monitor with its container's id. A new swarmd also runs `conmon --version`."""
    return site.each(lambda host: host.run("pgrep -ax conmon | grep -o '^.* --cid [^ ]*'").stdout)


def check_snapshot(host: Host, path: str) -> None:
    """It is encrypted, and the old release reads it after the advised command."""
    key = host.swarmctl("swarm", "unlock-key", "--quiet").stdout
    inspected = host.swarmctl("swarm", "snapshot", "inspect", path, check=False)
    assert inspected.returncode, f"{path} is readable without the unlock key"
    advised = inspected.stderr.splitlines()[-1]
    host.run(advised.replace(" -d ", " -d -pass stdin "), stdin=key)
    host.run(f"{RELEASE}bin/swarmctl swarm snapshot inspect /run/swarm.snapshot")


def check_host_that_does_not_return(site: Site) -> None:
    first, second, third = site.hosts
    settings = cluster(site)
    second.put(DROP_IN, ONLY_THE_RELEASE_STARTS)
    assert "Stopped, because a host did not return" in upgrade(site, "--ssh", f"ann@{second.name}", code=10)
    assert not any(host.run("ls /usr/lib/swarmctl", check=False).stdout for host in (first, third))
    assert cluster(site) == {**settings, "Labels": {"swarm.upgrade": own_build()}}
    assert "not every node runs" in upgrade(site, "--finish", code=10)
    assert f"(manager, ann@{second.name})" in upgrade(site, "--rollback"), "the context remembers the destination"
    assert cluster(site) == settings
    assert "Status: install ok installed" in second.run("dpkg -s swarmctl").stdout, (
        "the next apt would upgrade the host"
    )
    second.run(f"rm {DROP_IN}; systemctl daemon-reload")


@pytest.mark.logs_error(*KNOWN_ERRORS)
def test_a_swarm_that_pip_installed_is_upgraded_taken_back_and_upgraded_under_load(site: Site) -> None:
    first, laptop = site.hosts[0], site.laptop
    assert re.findall(r"\d\. (\w+) \((\w+)", upgrade(site, "--dry-run")) == [
        ("server2", "manager"),
        ("server1", "leader"),
        ("server3", "worker"),
    ]
    check_host_that_does_not_return(site)
    everywhere = ("service", "create", "--quiet", "--mode", "global", "--update-monitor", "0s")
    first.swarmctl(*everywhere, "--name", "web", "--publish", "8080:80", "web")
    first.swarmctl(*everywhere, "--name", "caller", "web", "sh", "-c", CALLER)
    site.each(lambda host: check_code(host, RELEASE))
    settings, started, firewalls = (
        cluster(site),
        containers(site),
        site.each(lambda host: host.run("ufw status").stdout),
    )

    with load(site, [f"http://{host.address}:8080/" for host in site.hosts]) as requests:
        saved = re.search(r"Saved a snapshot on (\w+): (\S+)", upgrade(site))
        assert saved is not None
        check_snapshot(next(host for host in site.hosts if host.name == saved[1]), saved[2])
        site.each(lambda host: check_code(host, PACKAGE))
        assert "swarm upgrade --finish" in laptop.swarmctl("status").stdout
        site.hosts[2].run("install -D /dev/null /var/backups/swarmctl/before-0.snapshot")
        repeated = upgrade(site)
        assert "1. " not in repeated, "nothing is left to do"
        assert re.findall(r"before-\S+", repeated) == ["before-0.snapshot"], "only that one is readable"

        upgrade(site, "--rollback")
        site.each(lambda host: check_code(host, RELEASE))
        assert cluster(site) == settings

        (file,) = laptop.run("ls $HOME/.cache/swarmctl/*.deb").stdout.split()  # for both systems
        upgrade(site, f"--package={file}")
        site.each(lambda host: check_code(host, PACKAGE))
        assert level(site) == OLDEST
        upgrade(site, "--finish")
        assert level(site) == SUPPORTED

    assert requests.answered and not requests.lost
    assert set(first.swarmctl("service", "logs", "--raw", "caller", timeout=TIMEOUT).stdout.splitlines()) == {
        "answered"
    }
    assert containers(site) == started
    assert cluster(site) == settings
    assert site.each(lambda host: host.run("ufw status").stdout) == firewalls
    assert "no unfinished upgrade to roll back" in upgrade(site, "--rollback", code=10)

    laptop.swarmctl("service", "update", "--detach", "--domain-add=web.test,port=80", "web")
    laptop.put("routes.pem", eventually(lambda: laptop.swarmctl("route", "ca").stdout, timeout=TIMEOUT))
    first.run("ufw allow 443/tcp")
    site.check_https(first, "web.test", TIMEOUT)


@pytest.mark.logs_error(*KNOWN_ERRORS)
def test_the_package_of_the_previous_release_is_upgraded_taken_back_and_finished(tmp_path: Path) -> None:
    released = Program.of(OLDEST, tmp_path).package()
    with servers(["bookworm"]) as site:
        form_released_swarm(site, released)
        (host,) = site.hosts
        before, started, settings = current(host), containers(site), cluster(site)

        assert "Dry run: nothing was changed" in upgrade(site, "--dry-run")
        assert (current(host), cluster(site)) == (before, settings)

        with load(site, [f"http://{host.address}:8080/"]) as requests:
            upgrade(site)
            check_code(host, PACKAGE)
            upgrade(site, "--rollback")
            check_code(host, before)
            upgrade(site)
            assert level(site) == OLDEST
            upgrade(site, "--finish")

        assert level(site) == SUPPORTED
        assert f"the swarm is at feature level {SUPPORTED}" in refused_way_back(host)
        assert cluster(site) == settings
        assert requests.answered and not requests.lost
        assert containers(site) == started


@pytest.mark.logs_error(*KNOWN_ERRORS, "RuntimeError: a fault of this version")
def test_a_broken_version_reaches_at_most_one_host_and_the_way_back_needs_its_python(tmp_path: Path) -> None:
    released = Program.of(OLDEST, tmp_path).package()
    with servers(["bookworm"] * 2, image=images.without_python, firewall=None) as site:
        form_released_swarm(site, released)
        manager, worker = site.hosts
        before = current(manager)

        manager.put("/etc/dpkg/dpkg.cfg.d/broken", "path-exclude=/usr/lib/swarmctl/*/_sqlite3.*\n")
        assert "_sqlite3" in upgrade(site, code=10)
        assert current(manager) == current(worker) == before
        upgrade(site, "--rollback")
        manager.run("rm /etc/dpkg/dpkg.cfg.d/broken")

        site.laptop.run(
            "tee -a /opt/client/lib/*/site-packages/agent/network/drift.py", stdin=FAILING_LOOP, user="root"
        )
        for _ in range(2):
            assert f"node {manager.name} had to restart the loop" in upgrade(site, code=10)
            assert current(manager) != current(worker) == before

        manager.run("apt-get autoremove --yes; test -e /usr/bin/python3.11")
        manager.run("apt-get remove --yes python3.11-minimal")
        assert f"does not start on {manager.name} ({before})" in upgrade(site, "--rollback", code=10)
        assert "needs /usr/bin/python3.11" in refused_way_back(manager)
        manager.install("python3.11")
        assert "Rolled back" in upgrade(site, "--rollback")
        check_code(manager, before)


def commands_of_the_guide() -> list[str]:
    """The blocks of the route on which all daemons stop."""
    guide = (ROOT / "docs/guides/upgrading.md").read_text()
    section = guide.partition("### Stop, install and start")[2].partition("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```\n(.*?) *```", section, re.DOTALL)]


def check_refusals(site: Site, install: str) -> None:
    """Neither the command nor the package changes a swarm that runs."""

    def state() -> object:
        script = "systemctl show -p MainPID swarmd; dpkg-query --list swarmctl; ls /usr/lib/swarmctl"
        return site.each(lambda host: host.run(script).stdout), site.each(current), cluster(site)

    before = state()
    for flags in ((), ("--dry-run",), ("--force",)):
        assert f"nothing was changed, because the swarm is at feature level {OLDEST - 1}" in upgrade(
            site, *flags, code=10
        )
    for host in site.hosts:
        refused = host.run(install, stdin="y\n", check=False, timeout=TIMEOUT)
        said = " ".join((refused.stdout + refused.stderr).split())
        assert refused.returncode and "nothing was changed" in said and "stop the daemons on all hosts" in said, said
    assert state() == before


@pytest.mark.logs_error(*KNOWN_ERRORS)
def test_an_older_swarm_is_refused_until_its_daemons_have_stopped(tmp_path: Path) -> None:
    """The second worker misses the upgrade, and gets it later from the laptop."""
    released, ours = Program.of(OLDEST - 1, tmp_path).package(), images.package_file()
    prepare, stop, install, end = commands_of_the_guide()
    with servers(["bookworm"] * 3) as site:
        form_released_swarm(site, released)
        manager, worker, late = site.hosts
        site.each(lambda host: host.put(ours.name, ours))
        started = containers(site)
        check_refusals(site, install)

        with load(site, [f"http://{host.address}:8080/" for host in (manager, worker)]) as requests:
            manager.run(prepare)
            manager.run(stop)
            for host in (worker, late):
                host.run(stop.splitlines()[0])
            for host in (worker, manager):
                host.run(install, stdin="y\n", timeout=TIMEOUT)
            late.run("systemctl start swarmd")
            eventually(
                lambda: "is too old" in " ".join(manager.swarmctl("status", check=False).stdout.split()),
                timeout=TIMEOUT,
                period=2,
            )
            assert containers(site) == started
            assert level(site) == SUPPORTED

        assert re.findall(r"\d\. (\w+) \(", upgrade(site)) == [late.name]
        site.wait_ready()
        site.each(lambda host: check_code(host, PACKAGE))
        eventually(lambda: manager.run(end), timeout=TIMEOUT)
        assert requests.answered and not requests.lost
        assert containers(site)[:2] == started[:2]


def test_a_change_of_the_lock_alone_is_rolled_out_and_taken_back(tmp_path: Path) -> None:
    with servers(["bookworm"], installed=True) as site:
        host, laptop = site.hosts[0], site.laptop
        site.form_swarm()
        host.swarmctl("service", "create", "--quiet", "--update-monitor", "0s", "--name", "web", "web")
        use_context(site)
        before, started = current(host), containers(site)
        assert "No host needs a change" in upgrade(site, "--dry-run"), "two clients of one commit differ"

        wheel, line = write_wheel(tmp_path, "added", "1.0", {"added.py": ""})
        laptop.run(
            "tee -a /opt/client/lib/*/site-packages/orchestrator/servers/package/runtime.lock", stdin=line, user="root"
        )
        assert "no wheel of added==1.0" in upgrade(site, "--dry-run", code=10)
        laptop.put(f"/srv/wheels/{wheel.name}", wheel, user="root")
        assert f"{own_build()} → {VERSION}+" in upgrade(site)
        after = current(host)
        assert after != before
        check_code(host, after)
        assert "No host needs a change" in upgrade(site, "--dry-run")
        # The server can pass the library on, although its own index lacks it.
        host.run(f"{after}/bin/python -m orchestrator.servers.package", timeout=TIMEOUT)
        assert "/added.py" in host.run(f"dpkg-deb --contents dist/swarmctl_{Path(after).name}_*.deb").stdout

        upgrade(site, "--rollback")
        check_code(host, before)
        assert containers(site) == started
