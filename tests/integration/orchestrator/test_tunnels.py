"""Commands share a login of a real OpenSSH. Each command is a process that only finds its manager."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from tests.support.openssh import Login, openssh
from tests.support.waiting import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow]

# A pause of the machine must not look like a dead connection, so the test chooses the timeouts.
COMMAND = """
import os, sys, time
from orchestrator.client import tunnels
tunnels.REUSE_TIMEOUT = tunnels.FAILOVER_TIMEOUT = int(sys.argv[1])
if "DURATION" in os.environ:
    tunnels.sockets_of(sys.argv[2:])
    time.sleep(int(os.environ["DURATION"]))
print(tunnels.sockets_of(sys.argv[2:])[0].split("/")[2])
"""


@pytest.fixture
def login() -> Iterator[Login]:
    with openssh() as made, ThreadPoolExecutor(1) as pool:
        manager = grpc.server(pool)
        manager.add_insecure_port(f"unix:{made.directory}/control.sock")
        manager.start()
        yield made
        manager.stop(None).wait()


def reached(login: Login, *hosts: str, timeout: int = 30, **variables: str) -> str:
    """The chosen host, or the error."""
    words = [sys.executable, "-c", COMMAND, str(timeout), *(f"ssh://{host}{login.directory}" for host in hosts)]
    environment = login.environment | variables
    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120, check=False)
    return done.stdout.strip() or done.stderr


def processes(login: Login, program: str) -> list[int]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = (process / "cmdline").read_text(errors="replace")
            if (process / "comm").read_text().strip() == program and str(login.directory) in words:
                found.append(int(process.name))
    return found


def test_commands_share_a_login_until_the_settings_change(login: Login) -> None:
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda host: reached(login, host), "aaa")) == list("aaa")
    assert (reached(login, "a"), login.count) == ("a", 1)
    login.configure("HostName other\n")
    assert (reached(login, "a"), login.count) == ("a", 2)
    login.log_out()
    eventually(lambda: not processes(login, "ssh"))


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["reboot", "sleep"])
def test_a_dead_connection_is_replaced(login: Login, fault: int) -> None:
    login.configure(f"ProxyCommand sh -c 'tee {login.directory}/sent | unshare --mount {login.directory}/server'\n")
    assert reached(login, "a") == "a"
    (link,) = processes(login, "tee")
    os.kill(link, fault)
    try:
        assert (reached(login, "a", timeout=1), login.count) == ("a", 2)
    finally:
        if fault == signal.SIGSTOP:
            os.kill(link, signal.SIGKILL)
    assert (reached(login, "a"), login.count) == ("a", 2)


def test_new_rights_count_at_once(login: Login) -> None:
    settings = login.directory / "server.conf"
    allowed = settings.read_text()
    settings.write_text(f"{allowed}DisableForwarding yes\n")  # like a group, it is fixed at the login
    assert "nothing answers" in reached(login, "a")
    settings.write_text(allowed)
    assert reached(login, "a") == "a"
    login.log_out()
    eventually(lambda: not processes(login, "ssh"))


def test_the_last_working_manager_comes_first(login: Login) -> None:
    for down, expected in ("ab", "cb", "ba"):
        login.configure(f"Host {down}\nProxyCommand false\n")
        assert reached(login, "a", "b") == expected
        login.log_out()


def test_a_connection_closes_only_after_its_last_command(login: Login) -> None:
    assert "write a number of seconds" in reached(login, "a", SWARM_SSH_PERSIST="soon")
    assert (reached(login, "a", SWARM_SSH_PERSIST="3", DURATION="5"), login.count) == ("a", 1)
    eventually(lambda: not processes(login, "ssh"))


def test_a_directory_that_others_can_enter_is_refused(login: Login) -> None:
    (login.directory / "swarm-0").mkdir()
    (login.directory / "swarm-0").chmod(0o755)
    assert "is not private" in reached(login, "a")
