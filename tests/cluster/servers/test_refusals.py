"""Servers that cannot take part are refused with the true reason, before any change."""

from tests.support.servers import servers
from tests.support.servers.setup_commands import is_untouched, refusal

# It finishes once a caller waits for it, and its last step renames the host.
CLOUD_INIT = """#!/bin/sh
[ "$2" != --wait ] || hostname renamed
[ "$(hostname)" = renamed ] && echo status: done || echo status: running
"""
DERIVATIVE = 'PRETTY_NAME="Linux Mint 22"\nID=linuxmint\nID_LIKE="ubuntu debian"\nVERSION_ID=22\n'


def test_what_a_setup_says_about_a_cloud_server_with_another_system() -> None:
    with servers(["jammy"], firewall=None) as site:
        laptop, [host] = site.laptop, site.hosts
        init = ["swarm", "init", "--ssh", "ann@server1"]
        assert "ann@server1: Ubuntu 22.04 LTS is not supported" in refusal(laptop, *init)

        host.run("""sed -i 's/^/command="echo Please log in as ann.; echo; exit 142" /' .ssh/authorized_keys""")
        assert "Please log in as ann." in refusal(laptop, "swarm", "init", "--ssh", "root@server1")

        host.put("/etc/os-release", DERIVATIVE)
        host.put("/etc/apt/sources.list", "deb file:/srv/ubuntu noble main\n")
        assert "add-apt-repository universe" in refusal(laptop, *init)

        host.put("/etc/apt/sources.list", "deb file:/srv/ubuntu noble main universe\n")
        host.put("/usr/bin/cloud-init", CLOUD_INIT, 0o755)
        done = laptop.swarmctl(*init, "--dry-run")
        assert "Warning: ann@server1: Linux Mint 22 is not tested" in done.stderr
        assert "for cloud-init on ann@server1" in done.stderr and "renamed" in done.stdout
        assert is_untouched(host)
