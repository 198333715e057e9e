"""The kernel's tables of TCP sockets."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from agent.containers.listeners import read_listeners
from agent.network.dns.protocol import RESOLVER_ADDRESS


@pytest.mark.root
def test_a_real_listener_is_found_but_not_its_client_or_our_resolver() -> None:
    with (
        socket.create_server(("127.0.0.9", 0)) as server,
        socket.create_server((RESOLVER_ADDRESS, 0)) as resolver,
        socket.create_connection(server.getsockname()) as client,
    ):
        found = {(each.address, each.port) for each in read_listeners(os.getpid())}
        assert [each.getsockname() in found for each in (server, resolver, client)] == [True, False, False]


def test_a_process_that_is_gone_has_no_answer() -> None:
    assert read_listeners(0) is None


@pytest.mark.root
def test_another_namespace_is_read_and_left_again() -> None:
    program = (
        "import socket as s; kept = s.create_server(('', 80)), s.create_server(('', 81), family=s.AF_INET6); input('.')"
    )
    command, home = ["unshare", "--net", sys.executable, "-c", program], Path("/proc/thread-self/ns/net").readlink()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout.read(1)
        assert [(each.address, each.port) for each in read_listeners(server.pid)] == [("0.0.0.0", 80), ("::", 81)]
        assert Path("/proc/thread-self/ns/net").readlink() == home
        server.kill()
        os.waitid(os.P_PID, server.pid, os.WEXITED | os.WNOWAIT)
        assert read_listeners(server.pid) is None, "a zombie has exited too"
