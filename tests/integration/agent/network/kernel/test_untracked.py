"""Which packets the table `swarm_untracked` keeps out of the connection table."""

import re
import socket
import subprocess

import pytest

from agent.network.firewall.addresses import Addresses
from agent.network.firewall.table import Access
from agent.network.firewall.untracked import untracked_table
from agent.network.kernel.ruleset import replacement

pytestmark = pytest.mark.root


def test_only_tunnel_packets_between_members_are_untracked():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    access = Access("127.0.0.1", Addresses.of("127.0.0.2"), data_paths=Addresses.of("127.0.0.3"), tunnel_port=7789)
    tracking = "table ip test { chain tracking { type filter hook input priority 0; ct state new; }; }"
    subprocess.run(["nft", "-f", "-"], input=replacement(untracked_table(access)) + tracking, text=True, check=True)
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for host, port in ((2, 7789), (3, 7789), (4, 7789), (2, 53)):
            sender.sendto(b"?", (f"127.0.0.{host}", port))
    listing = subprocess.check_output(["conntrack", "-L", "-p", "udp"], text=True)
    assert set(re.findall(r"dst=127.0.0.(\d) sport=\d+ dport=(\d+).*", listing)) == {("4", "7789"), ("2", "53")}
