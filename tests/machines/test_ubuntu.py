"""Setup over ssh on the stand-ins for Ubuntu.

They need no emulation. They are here because their images need what the other tests must not depend on: Debian sid, which
changes daily.
"""

import re

import pytest

from tests.support.servers import Site, images, servers
from tests.support.servers.setup_commands import PASSWORD, on_terminal, refusal
from tests.support.servers.site import WEB
from tests.support.waiting import eventually

INIT = ["swarm", "init", "--ssh", "ann@server1", "--package", "ours.deb", "--dispatcher-heartbeat", "20s"]
UPDATE_LIBRARY = 'library=$(realpath /usr/lib/*/libstdc++.so.6); cp "$library" "$library~"; mv "$library~" "$library"'
REPOSITORY = """
git config --global user.name Ann
git config --global user.email ann@example.com
git init --quiet --bare --initial-branch=main shop.git
git clone --quiet shop.git shop
"""
COMPOSE = """
services:
  web:
    image: web
    command: [sh, -c, 'echo {release} >/www/index.html; exec httpd -f -h /www']
    stop_signal: SIGKILL
    ports: ["8081:80"]
"""


def set_up_and_serve(site: Site, *typed: tuple[str, str]) -> None:
    laptop, [host] = site.laptop, site.hosts
    shown = on_terminal(laptop, INIT, *typed)
    assert shown.endswith("exit 0\n") and "is not tested" not in shown
    assert "was changed" not in shown
    host.run(WEB, timeout=300)
    laptop.run("swarmctl service create --name web --publish 8080:80 --domain web.test,port=80 web", timeout=300)
    eventually(lambda: laptop.run("curl -fsS -m 20 http://server1:8080/").stdout, timeout=120)
    laptop.run("swarmctl route ca >routes.pem")
    site.check_https(host, "web.test")
    assert "Traceback" not in host.journal(10_000)


def follow_and_release_a_push(site: Site) -> None:
    laptop = site.laptop

    def push(release: str) -> None:
        laptop.put("shop/compose.yaml", COMPOSE.format(release=release))
        laptop.run(f"cd shop; git add .; git commit -m {release}; git push origin HEAD:main")

    def sync_and_expect(release: str) -> None:
        laptop.run("swarmctl source sync shop", timeout=300)
        eventually(lambda: laptop.run("curl -fsS -m 20 http://server1:8081/").stdout.strip() == release, timeout=120)

    laptop.run(REPOSITORY)
    push("one")
    shown = laptop.run(f"swarmctl stack follow ann@{laptop.address}:shop.git shop 2>&1", timeout=300).stdout
    laptop.put(".ssh/authorized_keys", re.findall(r"ssh-ed25519 \S+", shown)[0])
    assert "8081/tcp" in laptop.run("swarmctl source sync shop 2>&1 || true", timeout=300).stdout
    waiting = re.findall(r"(\d+) .* waiting", laptop.run("swarmctl stack history --requests shop").stdout)
    laptop.run(f"swarmctl stack approve shop {waiting[0]}", timeout=300)
    sync_and_expect("one")
    push("two")
    sync_and_expect("two")


def test_ubuntu_24_04() -> None:
    with servers(["noble"]) as site:
        [host] = site.hosts
        host.run("systemctl is-active systemd-resolved; grep 127.0.0.53 /etc/resolv.conf")
        site.laptop.put("ours.deb", images.package_file())
        set_up_and_serve(site)
        assert host.run("dpkg --search /usr/bin/runc").stdout.startswith("containerd.io:")

        def daemon_after(script: str) -> str:
            host.run(script, timeout=300)
            return host.run("systemctl show --value --property=MainPID swarmd").stdout

        daemon = daemon_after(UPDATE_LIBRARY)
        assert daemon_after("needrestart -l") == daemon
        assert daemon_after("rm /etc/needrestart/conf.d/swarmd.conf; needrestart -l") != daemon


@pytest.mark.parametrize("system", ["resolute", "resolute-older"])
def test_ubuntu_26_04(system: str) -> None:
    with servers([system]) as site:
        [host] = site.hosts
        host.run("sudo --version 2>&1 | grep sudo-rs && test /usr/bin/df -ef /usr/bin/coreutils")
        host.install("busybox-static")
        site.laptop.put("ours.deb", images.package_file())
        host.run("rm /etc/sudoers.d/ann; gpasswd --delete ann sudo; chpasswd", stdin=f"ann:{PASSWORD}\n")
        assert "ann may not run commands with sudo" in refusal(site.laptop, *INIT)
        host.run("gpasswd --add ann sudo")
        set_up_and_serve(site, ("Password for sudo", f"{PASSWORD}\n"))
        follow_and_release_a_push(site)
