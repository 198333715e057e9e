"""The test servers themselves: they must not harm the machine that runs the tests."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.servers import images, servers
from tests.support.waiting import eventually

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
# Prints the process id of a server's systemd and the path of the site's cgroup, and waits.
USER = """
import sys
from tests.support.servers import servers
with servers(["trixie"], bare=True, firewall=None) as site:
    print(site.hosts[0].systemd, site.hosts[0].cgroup.parent, flush=True)
    sys.stdin.read()
"""


def test_a_server_is_isolated_and_a_reboot_keeps_only_its_disk() -> None:
    with servers(["bookworm"], bare=True, firewall=None) as site:
        [host] = site.hosts
        for path, mode in (("/proc/sys/kernel/panic", "ro"), ("/sys/kernel", "ro"), ("/proc/sys/net/ipv4", "rw")):
            assert host.run(f"findmnt -n -o OPTIONS --target {path} | tail -1").stdout.startswith(mode), path
        assert host.run("ip -4 route | cut -d' ' -f1").stdout == "192.168.77.0/24\n"

        before = host.run(f"touch /root/kept /var/kept /run/lost; ip link add lost type bridge; {BOOT_ID}").stdout
        host.reboot()
        assert host.run(BOOT_ID).stdout != before
        host.run("ls /root/kept /var/kept; test ! -e /run/lost; test ! -e /sys/class/net/lost")


def test_a_site_vanishes_if_its_test_is_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", USER], cwd=images.PROJECT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        start_new_session=True,
    ) as user:  # fmt: skip
        assert user.stdout
        systemd, cgroup = user.stdout.readline().split()
        left = [Path("/proc", systemd), Path(cgroup)]
        assert all(path.exists() for path in left)
        os.killpg(user.pid, signal.SIGKILL)
    eventually(lambda: not any(path.exists() for path in left), timeout=120)
