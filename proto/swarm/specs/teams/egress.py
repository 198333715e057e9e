"""Where the tasks and builds of a team may connect. Pure.

*Denied* subnets open only for an allowed subnet that lies inside them. So a wide one, such as 0.0.0.0/0, never opens the
address at which a cloud hands out its credentials.
"""

from ipaddress import IPv4Network
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.specs.teams.ownership import Allowance
from swarm.v1.teams_pb2 import TeamSpec
from swarm.v1.types_pb2 import Egress

HOST = "host"  # all addresses of the host that runs the task
# Link-local addresses, and the metadata services of Azure and Alibaba.
METADATA = ("169.254.0.0/16", "168.63.129.16/32", "100.100.100.200/32")
PRIVATE = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")  # RFC 1918 and RFC 6598


class EgressDestination(NamedTuple):
    subnet: IPv4Network | None  # None: the host
    port: int = 0  # for TCP and UDP; 0: all ports and protocols


def parse_subnet(text: str) -> IPv4Network:
    """Parses an IPv4 address or subnet. Raises InvalidArgument."""
    try:
        return IPv4Network(text, strict=False)
    except ValueError:
        raise InvalidArgument(f"{text[:80]!r} is not an IPv4 address or subnet; write it as 10.1.0.0/16") from None


def parse_destination(text: str) -> EgressDestination:
    """The value of the allowance `egress`. Raises InvalidArgument."""
    place, colon, port = text.partition(":")
    try:
        subnet = None if place == HOST else IPv4Network(place, strict=False)
        if not colon or (port.isascii() and port.isdigit() and 0 < int(port) < 1 << 16):
            return EgressDestination(subnet, int(port or 0))
    except ValueError:
        pass
    raise InvalidArgument(f"{text[:80]!r} is not a destination; write 10.1.2.3:5432, 10.1.0.0/16 or {HOST}:9100")


def egress_of(team: TeamSpec, *, has_team_limits: bool) -> Egress | None:
    """The limits of the team's outgoing connections. None if it may connect anywhere."""
    egress = Egress(denied=team.denied)
    if has_team_limits:
        egress.denied.extend(METADATA)
        egress.closes_private = Allowance.EGRESS not in team.allowed
    if not egress.denied:
        return None
    entries = (entry.partition("=") for entry in team.allowed)
    egress.allowed.extend(value for name, _, value in entries if name == Allowance.EGRESS and value)
    return egress


def opens_denied(egress: Egress, destination: EgressDestination) -> bool:
    """Whether the allowed destination counts before the denied subnets: it is inside one, and contains no smaller one."""
    subnet = destination.subnet
    if subnet is None:
        return False
    touched = [denied for denied in map(parse_subnet, egress.denied) if denied.overlaps(subnet)]
    return bool(touched) and all(map(subnet.subnet_of, touched))


def is_open(egress: Egress, subnet: IPv4Network, port: int, *, is_host: bool = False, is_public: bool = False) -> bool:
    """Whether the rules of a node let through every connection to this subnet and port. Port 0 means all ports.

    `is_host`: it is an address of the own host. `is_public`: it is a port of a node that is open to any client."""

    def covers(each: EgressDestination) -> bool:
        return (is_host if each.subnet is None else subnet.subnet_of(each.subnet)) and each.port in (0, port)

    allowed = list(filter(covers, map(parse_destination, egress.allowed)))
    if any(subnet.overlaps(parse_subnet(each)) for each in egress.denied):
        return any(opens_denied(egress, each) for each in allowed)
    is_private = is_host or any(subnet.overlaps(parse_subnet(each)) for each in PRIVATE)
    return not (egress.closes_private and is_private) or is_public or bool(allowed)
