"""`swarm upgrade` from a laptop: from releases that pip or apt installed, and between two builds of one release."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.version import VERSION

from orchestrator.core.store import features
from orchestrator.servers.package.building import own_build
from tests.support.releases import KNOWN_ERRORS, RELEASES, Program
from tests.support.servers import Host, Site, load, servers
from tests.support.servers.site import WEB
from tests.support.waiting import eventually
from tests.support.wheels import write_wheel

TIMEOUT = 900  # seconds until a test gives up
RELEASE, PACKAGE = "/opt/swarmctl/", f"/usr/lib/swarmctl/{VERSION}+"
# Each request looks up the name again.
CALLER = "trap exit TERM; while :; do wget -q -O /dev/null http://web/ 2>&1 && echo answered; usleep 100000; done"
ONLY_THE_RELEASE_STARTS = "[Service]\nExecStartPre=/bin/sh -c '! readlink /usr/lib/swarmctl/current | grep /usr/lib'\n"
DROP_IN = "/etc/systemd/system/swarmd.service.d/broken.conf"


@pytest.fixture
def site() -> Iterator[Site]:
    """Two locked managers and a worker. The laptop's context knows only the first manager."""
    with servers(["bookworm", "trixie", "bookworm"], released=True) as made:
        first, second, third = made.hosts
        ports = (
            "ufw allow 2377,2378,7946/tcp; ufw allow 4789/udp; ufw route allow in on sw+; ufw route allow out on sw+"
        )
        made.each(lambda host: host.run(ports))
        first.swarmctl("swarm", "init", "--advertise-addr", first.address, "--dispatcher-heartbeat", "20s")
        for host, role in ((second, "manager"), (third, "worker")):
            token = first.swarmctl("swarm", "join-token", "--quiet", role).stdout.strip()
            host.swarmctl("swarm", "join", "--advertise-addr", host.address, "--token", token, f"{first.address}:2377")
        made.wait_ready()
        first.swarmctl("swarm", "update", "--autolock=true")
        made.each(lambda host: host.run(WEB.partition("for node in")[0]))  # the release shares no images
        made.laptop.swarmctl("context", "create", "shop", "--host", f"ssh://root@{first.name}")
        made.laptop.swarmctl("context", "use", "shop")
        eventually(lambda: first.swarmctl("status"), timeout=TIMEOUT)
        yield made


def upgrade(site: Site, *flags: str, code: int = 0) -> str:
    done = site.laptop.swarmctl("swarm", "upgrade", *flags, check=False, timeout=TIMEOUT)
    assert done.returncode == code, done.stdout + done.stderr
    print(done.stdout + done.stderr)  # for the report of a failure
    return done.stdout + done.stderr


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
    everywhere = ("service", "create", "--quiet", "--no-resolve-image", "--mode", "global", "--update-monitor", "0s")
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
        assert "swarm upgrade --finish" in laptop.swarmctl("swarm", "update", "--firewall", check=False).stderr
        routed = laptop.swarmctl("service", "update", "--domain-add=web.test,port=80", "web", check=False)
        assert "swarm upgrade --finish" in routed.stderr
        site.hosts[2].run("install -D /dev/null /var/backups/swarmctl/before-0.snapshot")
        repeated = upgrade(site)
        assert "1. " not in repeated, "nothing is left to do"
        assert re.findall(r"before-\S+", repeated) == ["before-0.snapshot"], "only that one is readable"

        upgrade(site, "--rollback")
        site.each(lambda host: check_code(host, RELEASE))
        assert cluster(site) == settings

        files = laptop.run("ls $HOME/.cache/swarmctl/*.deb").stdout.split()
        assert "no --package is for Python" in upgrade(site, f"--package={files[0]}", code=10)
        upgrade(site, *(f"--package={file}" for file in files))
        site.each(lambda host: check_code(host, PACKAGE))
        assert level(site) == 4
        upgrade(site, "--finish")
        assert level(site) == features.SUPPORTED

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


def test_the_package_of_the_last_release_is_upgraded_and_taken_back(tmp_path: Path) -> None:
    released = Program.of(max(RELEASES), tmp_path).package()
    with servers(["bookworm"]) as site:
        host, laptop = site.hosts[0], site.laptop
        host.put("/tmp/released.deb", released)
        host.install("/tmp/released.deb")
        site.form_swarm()
        host.swarmctl("service", "create", "--quiet", "--update-monitor=0s", "--publish=8080:80", "--name=web", "web")
        laptop.swarmctl("context", "create", "shop", "--host", f"ssh://root@{host.name}")
        laptop.swarmctl("context", "use", "shop")
        before, started = host.run("readlink /usr/lib/swarmctl/current").stdout.strip(), containers(site)

        with load(site, [f"http://{host.address}:8080/"]) as requests:
            upgrade(site)
            check_code(host, PACKAGE)
            upgrade(site, "--rollback")
            check_code(host, before)

        assert requests.answered and not requests.lost
        assert containers(site) == started


def test_a_change_of_the_lock_alone_is_rolled_out_and_taken_back(tmp_path: Path) -> None:
    with servers(["bookworm"], installed=True) as site:
        host, laptop = site.hosts[0], site.laptop
        site.form_swarm()
        host.swarmctl("service", "create", "--quiet", "--update-monitor", "0s", "--name", "web", "web")
        laptop.swarmctl("context", "create", "shop", "--host", f"ssh://root@{host.name}")
        laptop.swarmctl("context", "use", "shop")
        before, started = host.run("readlink /usr/lib/swarmctl/current").stdout.strip(), containers(site)
        assert "No host needs a change" in upgrade(site, "--dry-run"), "two clients of one commit differ"

        wheel, line = write_wheel(tmp_path, "added", "1.0", {"added.py": ""})
        laptop.run(
            "tee -a /opt/client/lib/*/site-packages/orchestrator/servers/package/runtime.lock", stdin=line, user="root"
        )
        assert "no wheel of added==1.0" in upgrade(site, "--dry-run", code=10)
        laptop.put(f"/srv/wheels/{wheel.name}", wheel, user="root")
        assert f"{own_build()} → {VERSION}+" in upgrade(site)
        after = host.run("readlink /usr/lib/swarmctl/current").stdout.strip()
        assert after != before
        check_code(host, after)
        assert "No host needs a change" in upgrade(site, "--dry-run")
        # The server can pass the library on, although its own index lacks it.
        host.run(f"{after}/bin/python -m orchestrator.servers.package --debian 12", timeout=TIMEOUT)
        assert "/added.py" in host.run(f"dpkg-deb --contents dist/swarmctl_{Path(after).name}_*.deb").stdout

        upgrade(site, "--rollback")
        check_code(host, before)
        assert containers(site) == started
