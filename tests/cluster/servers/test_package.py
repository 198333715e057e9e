"""The package's life on a server: installation, other versions, and removal."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.version import VERSION

from orchestrator.servers import package
from tests.support.servers import Host, Site, images, servers
from tests.support.servers.site import WEB
from tests.support.waiting import eventually

IMPORT_WEB = WEB.partition("for node in")[0]  # without the copies on other nodes
ROOT = "/usr/lib/swarmctl"
# Prints all that an installation could leave behind, except for volumes.
TRACES = """
ps -eo args | grep -E 'swarm|conmon|sleep' | grep -v '^grep'
grep -E ' /(run|var/lib)/swarm' /proc/self/mountinfo
ls /sys/class/net | grep -E '^s[wxv]'
nft list ruleset | grep -E 'swarm|"sw|2378'
find /sys/fs/cgroup /run /etc /usr/bin /usr/local /usr/lib/systemd /usr/share/man -iname '*swarm*'
ls -d /run/docker.sock /var/lib/containers/* /usr/lib/swarmctl /var/lib/swarm/* | grep -v '/volumes$'
grep -H 1 /proc/sys/net/ipv4/ip_forward
dpkg-query -W swarmctl
"""
# Listens for its domain, and writes to its volume when it gets its stop signal.
POLITE = ("sh", "-c", "trap 'sleep 1; echo stopped >/data/$0; exit' INT; touch /data/$0.up; httpd; sleep 1000 & wait")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with servers(["bookworm", "trixie"], released=True) as made:
        yield made


def bring(host: Host, **options: str) -> Path:
    path = package.build(images.target(), **options)
    host.put("/root/ours.deb", path)
    return path


def install(host: Host, **options: str) -> str:
    """Returns the version's directory."""
    path = bring(host, **options)
    host.run("apt-get install -y --no-install-recommends --allow-downgrades /root/ours.deb", timeout=900)
    return f"{ROOT}/{package.describe(path).version}"


def links(host: Host) -> list[str]:
    return host.run(f"readlink {ROOT}/current {ROOT}/previous").stdout.split()


def daemon(host: Host) -> list[str]:
    return host.run("ps -o args= -p $(systemctl show --value -p MainPID swarmd)").stdout.split()


def start_containers(host: Host) -> None:
    host.swarmctl("swarm", "init", "--advertise-addr", host.address, "--firewall")
    host.run(IMPORT_WEB)
    flags = ("--stop-signal", "SIGINT")
    host.swarmctl("run", "-d", "--name", "alone", "-p", "81:80", "-v", "data:/data", *flags, "web", *POLITE, "alone")
    mount = "type=volume,source=data,target=/data"
    flags += ("-p", "8080:80", "--mount", mount, "--domain", "web.test,port=80")
    host.swarmctl("service", "create", "--name", "web", *flags, "web", *POLITE, "task")
    eventually(lambda: host.run("cd /var/lib/swarm/volumes/data; ls alone.up task.up"), timeout=120)


def assert_stopped_politely(host: Host) -> None:
    assert host.run("cd /var/lib/swarm/volumes/data; cat alone task").stdout.split() == ["stopped"] * 2


def traces(host: Host) -> list[str]:
    return host.run("sh -s", stdin=TRACES, check=False).stdout.splitlines()


def test_the_package_adopts_a_pip_installation_and_keeps_its_containers(site: Site) -> None:
    host = site.hosts[0]
    host.run("""
        sed -i 's|^ExecStart=.*|& --labels zone=a\\nEnvironment=KEPT=1|' /etc/systemd/system/swarmd.service
        systemctl daemon-reload; systemctl restart swarmd
    """)
    eventually(lambda: host.swarmctl("ps"), timeout=300)
    start_containers(host)
    host.swarmctl("swarm", "update", "--dispatcher-heartbeat", "30s")  # or a slow restart counts as a failed node
    containers = host.run("pgrep -fx 'sleep 1000'").stdout

    host.run("systemctl enable --now haproxy")
    first = install(host)
    host.run("systemctl is-enabled haproxy; systemctl is-active haproxy")  # it is the operator's
    assert links(host) == [first, "/opt/swarmctl"]
    assert daemon(host)[0] == f"{first}/bin/python"
    assert daemon(host)[-2:] == ["--labels", "zone=a"]
    assert "KEPT=1" in host.run("systemctl show -p Environment swarmd").stdout
    assert VERSION in host.swarmctl("--version").stdout
    host.run("systemctl is-enabled swarmd")
    host.run("usermod -aG swarm,docker ann")
    eventually(lambda: host.swarmctl("service", "ls", user="ann"), timeout=300)

    host.put("/usr/local/bin/restic", "#!/bin/sh\necho restic 0.12.1\n", 0o755)
    too_old = "has restic 0.12.1, which is too old"
    assert too_old in host.swarmctl("doctor", check=False).stdout
    eventually(lambda: too_old in host.swarmctl("status", check=False).stdout, timeout=300)
    eventually(lambda: too_old in host.run("journalctl -u swarmd").stdout, timeout=300)

    host.run(f"mkdir {ROOT}/1.0+unused")
    older = install(host, version="20.101.1")
    assert links(host) == [older, first]
    assert daemon(host)[0] == f"{older}/bin/python"
    host.run(f"{ROOT}/package/bin/swarmctl system install --use {ROOT}/previous --no-restart")
    assert links(host) == [first, older]
    host.run(f"{ROOT}/package/bin/swarmctl system install --no-restart")
    assert links(host) == [older, first]
    assert host.run(f"{first}/bin/swarmctl --version; ls -d {ROOT}/[0-9]*").stdout.split()[3:] == [older, first]
    assert host.run("pgrep -fx 'sleep 1000'").stdout == containers

    eventually(lambda: host.swarmctl("service", "ls"), timeout=300)
    refused = host.run("apt-get remove -y swarmctl", check=False)
    assert refused.returncode != 0
    assert "last manager" in refused.stdout + refused.stderr
    assert host.run("pgrep -fx 'sleep 1000'").stdout == containers

    assert "/var/lib/swarm/volumes" in host.swarmctl("system", "uninstall", "--force", timeout=600).stdout
    assert_stopped_politely(host)
    assert traces(host) == []


def test_a_pip_installation_is_removed_although_swarmd_is_dead_and_volumes_stay(site: Site) -> None:
    host = site.hosts[1]
    bring(host)  # its files stand for `pip install .` with our Python, which would build for long
    host.run(f"""
        dpkg-deb -x ours.deb x; cd x{ROOT}/package
        cp -a --parents --remove-destination lib pyvenv.cfg bin/python* /opt/swarmctl
        ln -sf python /opt/swarmctl/bin/python3; cd; rm -r x
    """)
    for _ in range(2):
        assert host.swarmctl("system", "install", timeout=600).stdout == "swarmd runs from /opt/swarmctl\n"
    host.run("getent group swarm docker; test ! -e /etc/systemd/system/swarmd.service")
    start_containers(host)
    eventually(lambda: host.run("pgrep -u haproxy"), timeout=120)
    host.run("mkdir /srv/own; touch /srv/own/file")
    bound = "type=volume,source=bound,target=/own,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/own"
    host.swarmctl("run", "-d", "--mount", bound, "web")
    host.swarmctl("pause", "alone")
    assert host.swarmctl("system", "uninstall", stdin="n\n", check=False).returncode == 1
    assert len(traces(host)) > 20

    host.run("echo SWARMD_OPTIONS=--unknown >/etc/default/swarmd; systemctl kill --kill-whom=main -s KILL swarmd")
    assert "exits when it starts" in host.swarmctl("system", "install", check=False).stderr
    refused = host.swarmctl("system", "uninstall", stdin="y\n", check=False)
    assert (refused.returncode, "this host is a manager" in refused.stderr) == (10, True)
    host.run("/opt/swarmctl/bin/swarmctl system uninstall --force", timeout=600)
    assert_stopped_politely(host)
    assert traces(host) == []

    install(host)
    host.run(IMPORT_WEB)
    assert host.swarmctl("run", "-v", "data:/data", "web", "cat", "/data/alone").stdout == "stopped\n"
    host.swarmctl("run", "-d", "-p", "81:80", "web")
    assert "/var/lib/swarm/volumes" in host.run("apt-get purge -y swarmctl", timeout=600).stdout
    assert_stopped_politely(host)
    assert traces(host) == []

    host.run("/opt/swarmctl/bin/swarmctl system uninstall --volumes --force", timeout=600)
    host.run("test ! -e /var/lib/swarm; test -e /srv/own/file")
