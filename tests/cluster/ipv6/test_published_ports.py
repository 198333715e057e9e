"""Published ports on hosts that have an IPv6 address beside the IPv4 one."""

import os
import signal
import socket
from ipaddress import ip_address

from tests.support.lab import temporary_lab
from tests.support.labs.echo_calls import ECHO, TCP, UDP, answers, connect, echoed, on, relays, seen_as, socket_on
from tests.support.waiting import eventually

FIRST, SECOND, CLIENT = "fd00:6::1", "fd00:6::11", "fd00:6::2"


def test_ports_answer_on_ipv6_through_a_relay_that_outlives_swarmd() -> None:
    with temporary_lab(1, 1) as lab:
        host, other = lab.host("m1"), lab.host("w1")
        lab.build_web()
        ports = ("8000:7", "8000:7/udp", "published=8001,target=7,mode=host", "127.0.0.1:8002:7", "8003:7")
        flags = ("--quiet", "--name=echo", "--constraint=node.role==manager", *(f"--publish={one}" for one in ports))
        lab.swarmctl("service", "create", *flags, *ECHO)
        eventually(lambda: answers(other, host.address, 8000))
        assert not relays(host), "the host has no IPv6 address yet"

        with socket_on(host) as foreign:
            foreign.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            foreign.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            foreign.bind(("::", 8003))
            foreign.listen()
            on(host, f"ip address add {FIRST}/64 dev eth0 nodad; ip address add {SECOND}/64 dev eth0 nodad")
            on(other, f"ip address add {CLIENT}/64 dev eth0 nodad")
            eventually(lambda: answers(other, FIRST, 8000))
            with connect(other, FIRST, 8003):
                foreign.settimeout(30)
                foreign.accept()[0].close()
        eventually(lambda: answers(other, FIRST, 8003))
        eventually(lambda: answers(host, CLIENT, 8000))  # a host without a task
        for address in (FIRST, SECOND):  # a UDP reply must come from the address that was called
            assert answers(other, address, 8000, UDP) and answers(other, address, 8001)
        assert answers(host, "::1", 8000) and answers(host, "127.0.0.1", 8002) and not answers(host, "::1", 8002)
        with connect(other, FIRST, 8000, timeout=60) as connection:
            assert echoed(connection, os.urandom(8 << 20))
        assert "gets no connections" not in lab.run("doctor").stdout

        lab.swarmctl("service", "update", "--quiet", "--publish-add=[::1]:8004:7", "echo")
        bound = ("-p", f"[{SECOND}]:9000:7", "-p", "[::1]:9000:7/udp", "-p", "9001:7", "-p", "0.0.0.0:9002:7")
        lab.swarmctl("run", "-d", "--name=alone", *bound, *ECHO, node="m1")
        assert f"[{SECOND}]:9000" in lab.swarmctl("port", "alone", node="m1")
        open_ = [("::1", 8004, TCP), (SECOND, 9000, TCP), ("::1", 9000, UDP), (FIRST, 9001, TCP), (FIRST, 8000, UDP)]
        eventually(lambda: all(answers(host, *one) for one in open_))
        assert answers(other, host.address, 9002) and answers(host, "127.0.0.1", 9002)
        assert not answers(other, FIRST, 9002), "as in Docker, 0.0.0.0 means IPv4"
        assert "0.0.0.0:9002" in lab.swarmctl("port", "alone", node="m1")
        for address, port in (("127.0.0.1", 8004), (FIRST, 8004), (FIRST, 9000), (host.address, 9000)):
            assert not answers(host, address, port), (address, port)

        # No outside client has a private address: in both modes, through another host, and at a standalone container.
        eventually(lambda: answers(other, FIRST, 8001) and answers(host, CLIENT, 8000))
        outside = [(other, FIRST, 8000), (other, FIRST, 8000, UDP), (other, FIRST, 8001), (other, SECOND, 9000)]
        outside += [(other, FIRST, 9001), (host, CLIENT, 8000), (host, CLIENT, 8000, UDP)]
        assert [seen_as(*one) for one in outside] == ["192.88.99.6"] * len(outside)
        assert seen_as(other, host.address, 8000) == other.address
        for port in (8000, 9001):
            own = seen_as(host, "::1", port)
            assert own == seen_as(host, "127.0.0.1", port) and ip_address(own).is_private

        # The firewall lets the relay's ports pass, and no other.
        on(
            host,
            "ip6tables-nft -P INPUT DROP; ip6tables-nft -A INPUT -p icmpv6 -j ACCEPT; ip6tables-nft -A INPUT -i lo -j ACCEPT",
        )
        assert not answers(other, FIRST, 8000)
        lab.swarmctl("swarm", "update", "--firewall")
        eventually(lambda: answers(other, FIRST, 8000, UDP) and answers(other, SECOND, 9000))
        assert "8002" not in on(host, "nft list table inet swarm_firewall")

        [relay] = relays(host)
        lab.kill_daemon("m1")
        assert all(answers(host, *one) for one in open_)
        lab.start_daemon("m1")
        lab.wait_ready()
        assert relays(host) == [relay]
        os.kill(relay, signal.SIGKILL)
        eventually(lambda: all(answers(host, *one) for one in open_))

        # As in an upgrade: the old process keeps its connections, and a new one gets the ports.
        [relay] = relays(host)
        with connect(other, FIRST, 9001, timeout=60) as connection:
            assert answers(other, FIRST, 9001)
            os.kill(relay, signal.SIGTERM)
            eventually(lambda: len(relays(host)) == 2 and answers(other, FIRST, 9001))
            assert echoed(connection)

        lab.swarmctl("swarm", "leave", "--force", node="w1")
        lab.swarmctl("rm", "--force", "alone", node="m1")
        lab.swarmctl("service", "rm", "echo")
        eventually(lambda: not relays(host) and not relays(other))
        assert not list(other.run_directory.glob("ipv6*"))
