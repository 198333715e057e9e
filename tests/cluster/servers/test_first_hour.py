"""A newcomer follows the README on a machine with systemd-resolved, Docker and ufw, as a user with sudo."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.support import postgres
from tests.support.manual import block_of
from tests.support.servers import Host, Site, internet, servers, workstations
from tests.support.servers.workstations import as_ann
from tests.support.waiting import eventually

BUSYBOX = 'FROM scratch\nCOPY busybox /bin/\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\n'
HUB = {
    "busybox:latest": BUSYBOX,
    "postgres:17": f"""{BUSYBOX}RUN mkdir -p /etc && echo postgres:x:999:999::/: >/etc/passwd
{postgres.settings(17)}
CMD ["sh", "-c", "trap exit INT; httpd -f -p 5432 -h /etc & wait"]
""",
}
# Its page has a line from the build, one from the database, and one from the running container.
APPLICATION = f"""FROM busybox
RUN mkdir /www && wget -qO /www/index.html {internet.SITE}
CMD trap exit TERM; until wget -qO- http://db:5432/passwd >>/www/index.html; do sleep 1; done; \\
    wget -qO- {internet.SITE} >>/www/index.html; httpd -f -p 8000 -h /www & wait
"""
# Each line of output names one thing that we must leave as it was.
INVENTORY = r"""
list() { sed "s/^/$1: /"; }
ss --no-header --listening --numeric --tcp --udp | awk '{print $1, $5}' | grep -v '127.0.0.1:[3-6][0-9]\{4\}$' | list port
iptables-save | grep -v '^#' | sed 's/ \[.*\]$//' | list rule
nft list tables 2>/dev/null | grep swarm | list table
ls /sys/class/net | list interface
sysctl net.ipv4.ip_forward net.ipv4.conf.all | list setting
systemctl list-units --no-legend --plain --type=service,socket --state=running,listening | cut -d' ' -f1 |
    grep -v '^dbus\|^user@\|^systemd-\|^ssh' | list unit
pgrep -af 'orchestrator[.]|agent[.]|host[.]forks|haproxy[ ]' | list process
"""
SWARMCTL = "/home/ann/swarmctl/.venv/bin/swarmctl"


def inventory(machine: Host) -> list[str]:
    return sorted(machine.run(INVENTORY).stdout.splitlines())


def problems(machine: Host) -> list[dict[str, str]]:
    """What `doctor` finds, apart from the cgroup controllers that test servers lack."""
    said = machine.run(f"{SWARMCTL} doctor --format json", check=False).stdout
    return [finding for finding in map(json.loads, said.splitlines()) if finding["Check"] != "cgroups"]


@pytest.fixture
def site() -> Iterator[Site]:
    """The newcomer's machine with her clone, and its router."""
    with servers(["bookworm", "bookworm"], image=workstations.workstation, firewall=None) as site:
        machine, router = site.hosts
        internet.connect(machine, router, HUB)
        machine.run("ufw allow 22/tcp; ufw --force enable")
        workstations.clone(machine)
        yield site


def test_the_readme_leads_to_an_application_with_https_and_leaves_nothing(site: Site) -> None:
    machine, router = site.hosts
    machine.put("/etc/docker/daemon.json", '{"storage-driver": "vfs"}')
    machine.install("docker.io")
    machine.run("grep 127.0.0.53 /etc/resolv.conf; iptables -S FORWARD | grep 'P FORWARD DROP'; docker info")
    before = inventory(machine)

    quickstart = block_of("README.md#two-commands").splitlines()[0]
    said = as_ann(machine, f"cd swarmctl; {quickstart}")
    assert "Warning about the lab" not in said and re.search("Disabled the units.* docker-registry.* prometheus", said)
    assert not machine.run("find /home/ann ! -user ann").stdout
    commands = re.findall(r"^  (\w(?:.*\\\n)?.*)", said.partition("The lab keeps running")[2], re.MULTILINE)
    [down] = (line for line in commands if "lab down" in line)
    tried = [line for line in commands if not re.search("logs -f|lab down|lab kill|./dev", line)]
    assert as_ann(machine, "\n".join(tried)).count("container ") == 2

    client = block_of("docs/guides/servers.md#install-the-client")
    as_ann(machine, f"cd swarmctl\n{client}")
    in_shop = f"{client.splitlines()[-1]}; cd shop;"
    machine.put("shop/compose.yaml", block_of("README.md#your-application"), user="ann")
    machine.put("shop/Dockerfile", APPLICATION, user="ann")
    machine.put("shop/password.txt", "secret\n", user="ann")
    [address] = re.findall(r"has the address (\S+)", as_ann(machine, f"{in_shop} swarmctl stack deploy shop"))
    curl = f"{in_shop} swarmctl route ca >ca.pem; curl -fsS -m 20 --cacert ca.pem {address}"
    page = eventually(lambda: as_ann(machine, curl))
    assert page.splitlines() == [internet.GREETING, "postgres:x:999:999::/:", internet.GREETING]
    assert "healthy" in as_ann(machine, f"{in_shop} swarmctl status")
    assert not problems(machine)

    [with_sudo] = re.findall("`(sudo .*)`", as_ann(machine, f"{in_shop} ! swarmctl lab kill w1"))
    as_ann(machine, f"{with_sudo}\n{down}")
    assert inventory(machine) == before
    machine.reboot()
    internet.route_through(machine, router)
    assert inventory(machine) == before
    assert not machine.run("find /home/ann ! -user ann").stdout


def test_a_lab_follows_its_machine_and_doctor_names_what_is_broken(site: Site) -> None:
    machine, router = site.hosts
    before = inventory(machine)
    as_ann(machine, "cd swarmctl; sudo su -c 'PATH=/usr/bin:/bin ./dev setup'")  # the PATH that `su` keeps from a user
    machine.put("app/Dockerfile", f"FROM busybox\nRUN wget -qO- {internet.SITE} | grep '{internet.GREETING}'\n")
    up = "swarmctl lab up --managers 1 --workers 0 --no-registry"
    build = "swarmctl image build --no-cache --pull -t app app"

    def as_root(script: str) -> None:
        machine.run(f"PATH=/home/ann/swarmctl/.venv/bin:/usr/bin:/bin; {script}", timeout=600)

    def doctor_repairs(fault: str, problem: str) -> None:
        machine.run(fault)
        found = problems(machine)
        assert [problem in each["Problem"] for each in found] == [True], found
        as_root(f"{found[0]['Advice']}; {build}")
        assert not problems(machine)

    machine.run(f"ln -sf --backup /run/systemd/resolve/resolv.conf /etc; grep {internet.NAME_SERVER} /etc/resolv.conf")
    as_root(f"{up}; {build}")
    assert "is not open to this user; run as root, as in `sudo " in as_ann(machine, f"! {SWARMCTL} status")
    as_ann(machine, f"sudo {SWARMCTL} lab up; {SWARMCTL} status")
    assert_routes_only_for_the_lab(site)

    doctor_repairs("mv /etc/resolv.conf~ /etc/resolv.conf", "the name server of this machine cannot be reached from m1")
    doctor_repairs("iptables -F FORWARD", "the firewall of this machine (iptables) blocks")
    doctor_repairs("sysctl net.ipv4.ip_forward=0 net.ipv4.conf.all.accept_redirects=0", "has stopped forwarding")

    internet.start_proxy(machine, 3128)
    machine.run(
        "nft 'table ip office { chain out { type filter hook forward priority 0; tcp dport {80, 443} reject; }; }'"
    )
    as_root(f"! {build}")
    proxy = "printf 'http_proxy=http://localhost:3128\\nhttps_proxy=http://localhost:3128\\n' >/etc/environment"
    doctor_repairs(proxy, "the HTTP proxy of this machine is not used by m1")

    machine.run("systemctl stop proxy; nft delete table ip office; : >/etc/environment; ip route flush default")
    assert not problems(machine), "a machine without internet is no error"
    as_root("swarmctl lab down")
    assert [line for line in inventory(machine) if line not in before] == []
    internet.route_through(machine, router)


def assert_routes_only_for_the_lab(site: Site) -> None:
    """A neighbour cannot use the machine as its router, even if no firewall forbids that."""
    machine, _ = site.hosts
    site.laptop.run(f"ip route add default via {machine.address}", user="root")
    machine.run(
        "iptables -P FORWARD ACCEPT; sysctl net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0"
    )
    assert site.laptop.run("curl -m 3 http://203.0.113.10/", check=False).returncode != 0
    machine.run("iptables -P FORWARD DROP; sysctl net.ipv4.conf.all.send_redirects=1")
