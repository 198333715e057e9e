"""Tries whether the hosts reach each other at their planned addresses. It changes nothing on them.

Nothing listens on the swarm's ports yet, and the hosts' firewalls may still close them. So a host asks the other's sshd for its
key, which also exposes another machine with the same private address. If sshd is closed to it, any answer counts: to a ping, or
a connection that is accepted or refused. `ports` then checks the ports themselves.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from swarm.basics.names import ENROLMENT_PORT
from swarm.v1 import types_pb2 as types

from orchestrator.servers.remote import Server
from orchestrator.servers.setup.checks import JoinedSwarm, own_address
from orchestrator.servers.setup.plan import SetupPlan
from orchestrator.servers.setup.wishes import Wish

SSH_PORT = 22
TIMEOUT = 5  # seconds for an answer

# `probe ADDRESS SSH-PORT` prints the address if it answers, followed by its host key if that is known.
_PROBE = f"""
set +e
connects() {{
    said=$(timeout {TIMEOUT} bash -c ': <>"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) || echo "$said" | grep -q refused
}}
probe() {{
    key=$(ssh-keyscan -T {TIMEOUT} -t ed25519 -p "$2" "$1" | grep -v '^#' | cut -d ' ' -f 3)
    [ -z "$key" ] || {{ echo "$1 $key"; return; }}
    for port in "$2" {ENROLMENT_PORT}; do connects "$1" "$port" && echo "$1" & done
    ping -c 1 -w {TIMEOUT} "$1" >/dev/null && echo "$1"
    wait
}}
"""


class ProbedHost(NamedTuple):
    name: str
    address: str
    ssh_port: int = SSH_PORT
    host_key: str = ""  # empty if it is not known


def peers_of(wish: Wish, plans: Mapping[Wish, SetupPlan], swarm: JoinedSwarm) -> Iterator[ProbedHost]:
    """What this host must reach: the other hosts of the command, and the running managers. Pure."""
    if wish.probe == "false":
        return
    own, nat_nodes = plans[wish], {node.id for node in swarm.nodes if node.behind_nat}
    for other in plans.values():
        host = other.facts
        is_exempt = other.wish.behind_nat or host.node_id in nat_nodes or other.wish.probe == "false"
        if other is own or is_exempt or not (own.joins or other.joins):
            continue
        ports = (int(port.partition("/")[0]) for port, program in host.ports.items() if program == "sshd")
        peer = ProbedHost(host.hostname, other.address, min(ports, default=SSH_PORT), host.host_key)
        yield peer
        if other.wish.data_path_addr and not wish.behind_nat and own.facts.node_id not in nat_nodes:
            yield peer._replace(address=own_address(host, other.wish.data_path_addr))
    named = {one.facts.node_id for one in plans.values()}
    if not own.joins:
        return
    for node in swarm.nodes:
        if (
            node.role == types.NODE_ROLE_MANAGER
            and node.status.state == types.NODE_STATE_READY
            and node.id not in named
        ):
            yield ProbedHost(node.description.hostname, node.description.address)


def probe(server: Server, peers: Sequence[ProbedHost]) -> str:
    """Why the server cannot take part; empty if it reaches all peers. Raises the errors of `Server.run`."""
    if not peers:
        return ""
    calls = "".join(f"probe {shlex.quote(peer.address)} {peer.ssh_port} &\n" for peer in peers)
    lines = server.run(f"{_PROBE}{calls}wait").out.splitlines()
    keys = dict(line.partition(" ")[::2] for line in lines)
    for peer in peers:
        if peer.address not in keys:
            return (
                f"it gets no answer from {peer.name} at {peer.address}; open the ports above, or give the hosts another "
                f"advertise-addr or behind-nat=true. If a firewall only drops ssh and ping, write {server.name},probe=false"
            )
        if peer.host_key and keys[peer.address] not in ("", peer.host_key):
            return (
                f"at {peer.address} it reaches another machine than {peer.name}; give the hosts another advertise-addr"
            )
    return ""
