"""Finds a provider's firewall that closes the swarm's ports, before anything is installed.

A silent port proves nothing, because the host's own firewall may drop the packet, and swarmd will open that one. So one host
sends to the ports, and the other watches its interfaces, where packets appear before its firewall judges them.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.basics.names import AGENT_PORT, CLUSTER_PORT, ENROLMENT_PORT, VXLAN_PORT, WIREGUARD_PORTS

from orchestrator.servers.remote import Server
from orchestrator.servers.setup.checks import JoinedSwarm, own_address
from orchestrator.servers.setup.plan import SetupPlan
from orchestrator.servers.setup.wishes import MANAGER

WATCH_TIMEOUT = 10  # seconds
SEND_PAUSE = 0.5  # seconds between two rounds
CONNECT_TIMEOUT = 5  # seconds, including the start of a shell
LEAST_ROUNDS = 2  # of packets that must get lost before a port counts as closed
ADMISSION_TIMEOUT = 20  # seconds; the managers' own firewalls need a moment to admit a host
_OF_MANAGERS = (f"{ENROLMENT_PORT}/tcp", f"{CLUSTER_PORT}/tcp")

# Takes seconds and ports, and prints the ports that got no packet. It reads only headers.
# A bare server may have no Python, but every system with apt has Perl.
_WATCH = r"""
my ($AF_PACKET, $SOCK_DGRAM, $ETH_P_ALL) = (17, 2, unpack("S", pack("n", 3)));
my %protocols = (6 => "tcp", 17 => "udp");
my ($seconds, @ports) = @ARGV;
my %silent = map { $_ => 1 } @ports;
socket(my $interfaces, $AF_PACKET, $SOCK_DGRAM, $ETH_P_ALL) or die "no packet socket: $!\n";
$SIG{ALRM} = sub { print join(" ", sort keys %silent); exit };
alarm $seconds;
while (%silent) {
    my $link = recv($interfaces, my $header, 44, 0) or next;
    my ($ethertype, $is_for_others) = unpack("x2 n x6 C", $link);
    my $fields = {0x0800 => "x9 C x12 n", 0x86dd => "x6 C x35 n"}->{$ethertype};  # IPv4, IPv6
    next if $is_for_others or not $fields;
    my ($protocol, $port) = unpack($fields, pack("a44", $header));
    delete $silent{"$port/$protocols{$protocol}"};
}
"""
# Takes ADDRESS/PORT/PROTOCOL for each packet. It waits for no answer, so it needs no timeout that a slow host could miss.
_SEND = r"""
use Socket qw(getaddrinfo AI_NUMERICHOST SOCK_DGRAM SOCK_NONBLOCK SOCK_STREAM);
for (@ARGV) {
    my ($address, $port, $protocol) = split "/";
    my $type = $protocol eq "tcp" ? SOCK_STREAM : SOCK_DGRAM;
    my ($error, $peer) = getaddrinfo($address, $port, {flags => AI_NUMERICHOST, socktype => $type});
    die "$address: $error\n" if $error;
    socket(my $socket, $peer->{family}, $type | SOCK_NONBLOCK, 0) or die "no socket: $!\n";
    $protocol eq "tcp" ? connect($socket, $peer->{addr}) : send($socket, "\n", 0, $peer->{addr});
}
"""


def listing(swarm: JoinedSwarm) -> list[str]:
    """Lines that name all ports to open."""
    sides = {
        ", ".join(_OF_MANAGERS): "to the managers, from all hosts",
        ", ".join((f"{AGENT_PORT}/tcp", *_of_tunnels(swarm))): "between all hosts",
        "80/tcp, 443/tcp, published ports": "from your visitors",
    }
    width = max(map(len, sides))
    rows = (f"  {ports:{width}}   {side}" for ports, side in sides.items())
    return ["A firewall of your provider must let these ports pass:", *rows]


def _of_tunnels(swarm: JoinedSwarm) -> Iterator[str]:
    if not swarm.encrypted:
        yield f"{swarm.data_path_port or VXLAN_PORT}/udp"
    if swarm.encrypted or swarm.has_mesh:
        yield from (f"{port}/udp" for port in WIREGUARD_PORTS)


def needed(plan: SetupPlan, swarm: JoinedSwarm) -> dict[str, str]:
    """The host's address for each port that the others must reach."""
    of_calls = (*(_OF_MANAGERS if plan.role == MANAGER else ()), f"{AGENT_PORT}/tcp")
    data_path = own_address(plan.facts, plan.wish.data_path_addr) or plan.address
    return dict.fromkeys(of_calls, plan.address) | dict.fromkeys(_of_tunnels(swarm), data_path)


def senders(plans: Mapping[Server, SetupPlan], swarm: JoinedSwarm) -> dict[Server, Server]:
    """Chooses for each joining host the one that tries its ports. They form a ring; `doctor` later tries the other pairs."""
    nat_nodes = {node.id for node in swarm.nodes if node.behind_nat}
    ring = [
        server
        for server, one in plans.items()
        if not (one.wish.behind_nat or one.facts.node_id in nat_nodes or one.wish.probe == "false")
    ]
    if len(ring) < 2:
        return {}
    return {server: ring[index - 1] for index, server in enumerate(ring) if plans[server].joins}


def blocked(sender: Server, receiver: Server, ports: Mapping[str, str]) -> list[str]:
    """The ports of `needed` at which no packet arrives. Raises SwarmError if that stays unknown."""
    send = ["perl", "-e", _SEND, *(f"{address}/{port}" for port, address in ports.items())]
    rounds = 0
    with ThreadPoolExecutor(1) as thread:
        watching = thread.submit(receiver.run, ["perl", "-e", _WATCH, str(WATCH_TIMEOUT), *ports])
        while wait([watching], timeout=SEND_PAUSE).not_done:
            sender.run(send, root=False)
            rounds += not watching.done()
    silent = watching.result().out.split()
    if silent and rounds < LEAST_ROUNDS:
        raise DeadlineExceeded(f"{sender.name} responds too slowly")
    return silent


def stops_setup(silent: Sequence[str]) -> bool:
    """Whether the setup must stop, because the cluster port is silent.

    The other ports may be closed on purpose, or be opened later. The hosts can join without them."""
    return f"{CLUSTER_PORT}/tcp" in silent


def problem(sender: Server, receiver: Server, silent: Sequence[str]) -> str:
    return f"a firewall blocks {', '.join(silent)} from {sender.name}; {_advice(receiver)}"


def require_manager(server: Server, addresses: Sequence[str]) -> None:
    """Raises FailedPrecondition unless the host reaches one of the running managers, which must admit it."""
    both = (" && ".join(_connecting(address, port) for port in _OF_MANAGERS) for address in addresses)
    script = f"""
        end=$(($(date +%s) + {ADMISSION_TIMEOUT}))
        until ({") || (".join(both)}); do [ "$(date +%s)" -lt $end ] || exit 1; sleep 0.2; done"""
    if server.run(script, root=False, check=False).code:
        raise FailedPrecondition(
            f"it reaches no manager ({', '.join(addresses)}) at {' and '.join(_OF_MANAGERS)}; {_advice(server)}"
        )


def _connecting(address: str, port: str) -> str:
    """A command that opens a connection."""
    path = f"/dev/tcp/{address}/{port.removesuffix('/tcp')}"
    return shlex.join(["timeout", str(CONNECT_TIMEOUT), "bash", "-c", ': >"$0"', path])


def _advice(server: Server) -> str:
    return f"open the ports above, or skip this check with {server.name},probe=false"
