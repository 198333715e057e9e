"""`swarm init --ssh` and `node add` with what users really have: sudo, a jump host, new host keys, and Ctrl-C."""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import like_macos
from tests.support.nat import ONLY_SSH, one_to_one
from tests.support.openssh import LOG_OUT
from tests.support.servers import Site, images, servers
from tests.support.servers.host import execute
from tests.support.servers.setup_commands import PASSWORD, is_untouched, on_terminal, refusal
from tests.support.servers.site import WEB
from tests.support.waiting import eventually

EXAMPLE = Path(__file__).parents[3] / "compose-examples/first-site"
LABEL = "note=$(touch /tmp/ran) 'ü' \\n"
SSH_CONFIG = """
Host inner
    HostName server2
    User ann
    Port 2222
    ProxyJump root@server1
    RequestTTY force
    RemoteCommand tmux
"""
# Stands before a program in PATH, and records its arguments.
RECORDER = '#!/bin/sh\nprintf "%s\\n" "$*" >>/var/tmp/arguments\nexec /usr/bin/${0##*/} "$@"\n'
HOLD_APT = """
import fcntl, signal
with open("/var/lib/dpkg/lock-frontend", "w") as file:
    fcntl.lockf(file, fcntl.LOCK_EX)
    signal.pause()
"""
READ_SPEC = """
from google.protobuf.json_format import MessageToJson
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from swarm.v1.control_pb2 import GetClusterRequest
managers = Session(Target().find()).control()
print(MessageToJson(managers.call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster.spec))
"""
# In place of Docker Hub's image.
BUSYBOX = (
    "mkdir -p base/bin; cp /bin/busybox base/bin/httpd; tar -c -C base . | swarmctl image import --quiet - busybox"
)
PACKAGES = ["--package", "ours.deb"]  # test_journey.py lets the laptop build it
INIT = ["swarm", "init", "--ssh", "root@server1", "--ssh", "inner", "--name", "shop", "--label-add", LABEL, *PACKAGES]
SUDO = ("Password for sudo on inner", f"{PASSWORD}\n")


@contextmanager
def providers_firewall(site: Site) -> Iterator[None]:
    nft = [*site.laptop._in_site, "nft"]
    execute([*nft, ONLY_SSH], "closing the provider's firewall")
    yield
    execute([*nft, "delete table bridge provider"], "opening the provider's firewall")


def test_from_bare_servers_to_a_site() -> None:
    with servers(["bookworm", "trixie", "bookworm"], firewall="ufw") as site:
        laptop, (first, inner, third) = site.laptop, site.hosts
        laptop.put("/opt/like/macos.py", Path(like_macos.__file__), user="root")
        client = '#!/bin/sh\nexec /opt/client/bin/python /opt/like/macos.py "$@"\n'
        laptop.put("/usr/local/sbin/swarmctl", client, 0o755, user="root")
        laptop.put("/usr/local/sbin/ssh", RECORDER, 0o755, user="root")
        laptop.put(".ssh/config", SSH_CONFIG)
        laptop.put("ours.deb", images.package_file())
        laptop.run("ssh-keygen -q -R server2")
        for host in site.hosts:
            host.put("/usr/local/sbin/swarmctl", RECORDER, 0o755)
        inner.put("/etc/ssh/sshd_config.d/ours.conf", "Port 2222\nBanner /etc/issue\n")
        inner.put("/etc/sudoers.d/ann", "ann ALL=(ALL) ALL\n", 0o440)
        inner.put("/home/ann/.bashrc", "printf Welcome; printf Beware >&2\n")
        inner.run(
            "chpasswd; chsh -s /bin/bash ann; ufw allow 2222/tcp; systemctl restart ssh", stdin=f"ann:{PASSWORD}\n"
        )

        # Refusals and a dry run change nothing.
        said = refusal(laptop, *INIT, "--ssh", f"ann@{first.address}")
        assert "inner: the host key is not known; `ssh inner` must work first" in said
        assert "it is the same machine as root@server1" in said
        shown = on_terminal(laptop, [*INIT, "--dry-run"], ("(yes/no", "yes\n"), (SUDO[0], "wrong\n"), SUDO)
        assert ["inner", "server2", inner.address, "worker", "install,", "join"] in map(str.split, shown.splitlines())
        assert shown.endswith("nothing was changed.\nexit 0\n")
        assert "inner: sudo wants a password from ann" in refusal(laptop, *INIT)
        assert laptop.swarmctl("context", "ls", "-q").stdout == "default\n"
        laptop.swarmctl("context", "create", "other", "--host", "ssh://server3")
        assert "leads to another swarm" in refusal(laptop, "swarm", "init", "--ssh", "root@server1", "--name", "other")
        with providers_firewall(site):
            said = refusal(laptop, "swarm", "init", "--ssh", "root@server1", "--ssh", "ann@server3", *PACKAGES)
        assert "ann@server3: a firewall blocks 7946/tcp, 7947/udp, 7948/udp from root@server1" in said
        assert "80/tcp, 443/tcp" in said
        assert all(site.each(is_untouched))

        # Each run continues where Ctrl-C stopped the one before. The first also finds apt busy.
        first.run(shlex.join(["systemd-run", "--unit=other-apt", "python3", "-c", HOLD_APT]))
        eventually(lambda: "lock-frontend" in first.run("lslocks --output PATH").stdout)
        assert on_terminal(laptop, INIT, SUDO, ("Installed", "\x03")).endswith("exit 130\n")
        assert not first.run("ls /usr/bin/swarmctl", check=False).stdout
        first.run("systemctl stop other-apt")
        assert on_terminal(laptop, INIT, SUDO, ("Joining", "\x03")).endswith("exit 130\n")
        shown = on_terminal(laptop, INIT, SUDO)
        assert 'The context "shop" is in use: commands now go to this swarm.' in shown and shown.endswith("exit 0\n")
        assert PASSWORD not in shown

        with providers_firewall(site):
            assert "it reaches no manager" in refusal(laptop, "node", "add", "ann@server3", *PACKAGES)
        assert is_untouched(third)
        added = laptop.swarmctl("node", "add", "ann@server3", "--role", "manager", *PACKAGES, timeout=500)
        print(added.stdout, added.stderr)
        assert max(map(len, added.stderr.splitlines())) <= 80
        nodes = laptop.swarmctl("node", "ls", "--format", "{{.ID}} {{.Hostname}} {{.Status}}").stdout.splitlines()
        (context,) = json.loads(laptop.swarmctl("context", "inspect").stdout)
        assert context["host"] == "ssh://root@server1,ssh://ann@server3"
        assert {context["nodes"][line.split()[0]]: line.split()[1:] for line in nodes} == {
            "root@server1": ["server1", "Ready"], "inner": ["server2", "Ready"], "ann@server3": ["server3", "Ready"],
        }  # fmt: skip
        spec = json.loads(laptop.swarmctl("-c", READ_SPEC).stdout)
        assert spec["firewall"] and "allowFrom" not in spec and spec["encryption"]["enabled"]
        assert f"note={spec['labels']['note']}" == LABEL

        tokens = [laptop.swarmctl("swarm", "join-token", "-q", role).stdout.strip() for role in ("worker", "manager")]
        seen = "".join(site.each(lambda host: host.run("cat /var/tmp/arguments; journalctl", user="root").stdout))
        seen += laptop.run("cat /var/tmp/arguments").stdout
        assert "swarm join" in seen
        assert not [secret for secret in (*tokens, PASSWORD) if secret in seen]

        # The README's example. The context uses another manager if the first one cannot be reached.
        first.run("systemctl stop ssh")
        laptop.run(LOG_OUT)
        third.run(BUSYBOX)
        laptop.put("site", EXAMPLE)
        laptop.swarmctl("stack", "deploy", "-c", "site/compose.yaml", "site", timeout=300)
        assert "my own image" in laptop.run(f"busybox wget -qO- http://{inner.address}/").stdout


def test_servers_with_only_ipv6_and_then_at_two_providers() -> None:
    with servers(["bookworm", "trixie"], installed=True) as site:
        site.laptop.put(".ssh/config", "StrictHostKeyChecking accept-new\nHost aws\nHostName 203.0.113.1\n")
        set_up_with_only_ipv6(site)
        check_swarm(site, "[fd00:77::1]", "[fd00:77::2]")
        for host in reversed(site.hosts):
            host.swarmctl("swarm", "leave", "--force")
        set_up_at_two_providers(site)
        check_swarm(site, "203.0.113.1", "203.0.113.2")


def set_up_with_only_ipv6(site: Site) -> None:
    for number, host in enumerate([*site.hosts, site.laptop], 1):
        host.run(f"ip -4 address flush dev eth0; ip address add fd00:77::{number}/64 dev eth0 nodad", user="root")
    site.laptop.swarmctl("swarm", "init", "--ssh", "root@fd00:77::1", timeout=300)
    site.laptop.swarmctl("node", "add", "ann@[fd00:77::2]:22", timeout=300)


def set_up_at_two_providers(site: Site) -> None:
    """The first server is behind 1:1 NAT. Both have a private network with the same subnet, and the second has one more."""
    laptop, (first, second) = site.laptop, site.hosts
    for number, host in enumerate([*site.hosts, laptop], 1):
        host.run(f"ip address add 203.0.113.{number}/24 dev eth0", user="root")
    first.run(f"router=provider; ip netns add $router{one_to_one('203.0.113.1', '172.31.5.5')}")
    second.run("ip link add private up type bridge; ip address add 172.31.5.5/24 dev private")
    init = ["swarm", "init", "--ssh", "ann@203.0.113.2,role=worker", "--ssh"]
    assert "another machine than server1" in refusal(laptop, *init, "root@aws,advertise-addr=eth0")
    assert "no answer from server1 at 203.0.113.9" in refusal(laptop, *init, "root@aws,advertise-addr=203.0.113.9")

    second.run("ip address flush dev private; ip address add 172.31.5.6/24 dev private")
    second.run("ip route add 10.0.0.0/16 dev private")
    shown = laptop.swarmctl(*init, "root@aws", timeout=300).stdout
    assert ["root@aws", "server1", "203.0.113.1", "manager", "join"] in map(str.split, shown.splitlines())
    assert "10.64.0.0/20" in laptop.swarmctl("network", "inspect", "ingress", "default").stdout


def check_swarm(site: Site, *addresses: str) -> None:
    laptop = site.laptop
    site.hosts[0].run(WEB)
    laptop.swarmctl("service", "create", "--name=web", "--mode=global", "--publish=8080:80", "web")
    for address in addresses:  # each server also leads to the task on the other one
        curl = "curl --fail-early -fsS -m 5" + f" 'http://{address}:8080/'" * 4
        eventually(lambda curl=curl: len(set(laptop.run(curl).stdout.split())) == 2, timeout=120, period=0.5)

    def is_healthy() -> bool:
        """Except that these servers have no cgroup controllers."""
        said = laptop.swarmctl("doctor", check=False).stdout
        problems = [line for line in said.splitlines() if line.startswith("!")]
        assert "on server1, server2" in said and all("cgroup controller" in line for line in problems), said
        return True

    eventually(is_healthy, timeout=120, period=0.5)
