"""The steps that turn a server into a node. Each can be repeated. All raise the errors of `Server.run`."""

import re
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import SOCKET_GROUP
from swarm.specs.networking.firewall import parse_source

from orchestrator.servers import hosts
from orchestrator.servers.hosts import Facts
from orchestrator.servers.remote import Server
from orchestrator.servers.setup.plan import SetupPlan

SETTLE_TIMEOUT = 90.0  # seconds for a start or a join that is under way
MEMBERSHIP_TIMEOUT = 960.0  # longer than that of the command on the host, so that it can report its error
CLOUD_INIT_TIMEOUT = 300
POLL_INTERVAL = 1.0


def first_facts(server: Server, say: Callable[[str], None]) -> Facts:
    """Waits a while for cloud-init, which may still change a new host's name, addresses and package sources."""
    found = settled_facts(server)
    if found.node_id:
        return found
    if found.cloud_init_runs:
        say(f"Waiting up to {CLOUD_INIT_TIMEOUT // 60} minutes for cloud-init on {server.name}…")
        wait = f"timeout {CLOUD_INIT_TIMEOUT} cloud-init status --wait"
        server.run(wait, timeout=CLOUD_INIT_TIMEOUT + 60, check=False)
        found = settled_facts(server)
    return replace(found, login_address=server.login_address())


def settled_facts(server: Server, unsettled: Collection[str] = ("pending",)) -> Facts:
    """Waits a while for the host to leave these states. The join of an interrupted run continues on the host."""
    deadline = time.monotonic() + SETTLE_TIMEOUT
    while (found := hosts.facts(server)).state in unsettled and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
    return found


def start(server: Server) -> None:
    server.run("systemctl enable --now swarmd")
    if not settled_facts(server, ("",)).state:
        raise FailedPrecondition("swarmd does not start; see `journalctl -u swarmd` there")


def add_to_group(server: Server) -> None:
    """Lets the user who logs in use the sockets of swarmd, from the next login on."""
    server.run(["usermod", "--append", "--groups", SOCKET_GROUP, "--", server.user])


def create(server: Server, plan: SetupPlan, flags: Sequence[str]) -> None:
    """Creates the swarm on a server. `flags` are the settings of the swarm."""
    server.run([*hosts.SWARMCTL.split(), "swarm", "init", *flags, *plan.flags], timeout=MEMBERSHIP_TIMEOUT)


def source_address(server: Server, manager: str) -> str:
    """The address from which the host calls the manager at this IP address, as a subnet."""
    route = server.run(["ip", "-6" if ":" in manager else "-4", "route", "get", manager], check=False).out
    if not (found := re.search(r" src ([\da-f:.]+)", route)):
        raise FailedPrecondition(f"it has no route to the manager at {manager}; choose addresses with advertise-addr")
    return parse_source(found[1], server.name)


def join(server: Server, plan: SetupPlan, token: str, managers: Sequence[str]) -> None:
    words = [*hosts.SWARMCTL.split(), "swarm", "join", "--token=@-", *plan.flags, "--", *managers]
    server.run(words, stdin=token.encode(), timeout=MEMBERSHIP_TIMEOUT)
