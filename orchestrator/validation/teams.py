"""Checks the spec of a team."""

import re

from swarm.basics.names import DEFAULT_NETWORK, INGRESS_NETWORK, PREDEFINED_NETWORKS, capability_name, is_capability
from swarm.images.rights import check_repository, parse_repository
from swarm.specs.containers.log_drivers import DEFAULT_SIZE
from swarm.specs.networking.domains import WILDCARD, check_stored, parse_domain
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.syntax.checks import check_count, check_name, check_text, in_field, refuse
from swarm.specs.teams.egress import parse_destination, parse_subnet
from swarm.specs.teams.limits import LIMITS
from swarm.specs.teams.ownership import Allowance, name_matcher, show_ports
from swarm.v1.teams_pb2 import TeamSpec

MAX_PREFIX = 32  # characters
MAX_ENTRIES = 100  # of each list
# Less would refuse each service that sets no log size, or is a size whose unit was forgotten.
_LEAST = {"pids": 16, "log_bytes": DEFAULT_SIZE, "build_memory_bytes": 16 << 20, "volume_bytes": 1 << 20}
_NAME = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*")
_PREFIX = re.compile(r"[a-z0-9]+([-_][a-z0-9]+)*")
# The last three begin the names of official images, of hidden images and of anonymous volumes.
_RESERVED = (DEFAULT_NETWORK, INGRESS_NETWORK, *PREDEFINED_NETWORKS, "library", "localhost", "anonymous")
_is_of_swarm = name_matcher(["swarm"])  # as the stack of `monitoring enable`
_WITHOUT_VALUE = (
    Allowance.BUILD_URL, Allowance.HOST_NETWORK, Allowance.OOM_SCORE_ADJ, Allowance.RANDOM_PORT, Allowance.VOLUME_HOOK,
    Allowance.VOLUME_OPT, Allowance.PRIVILEGED, Allowance.HOST_PID, Allowance.HOST_IPC,
)  # fmt: skip


def check_team_name(name: str) -> None:
    _check_prefix("name", name, _NAME)


def check_team_spec(spec: TeamSpec) -> None:
    """Raises InvalidArgument if the spec of a team is invalid."""
    for field in ("prefixes", "repositories", "domains", "ports", "allowed", "networks", "constraints", "denied"):
        check_count(field, len(getattr(spec, field)), MAX_ENTRIES)
    for prefix in spec.prefixes:
        _check_prefix("prefixes", prefix, _PREFIX)
    for repository in spec.repositories:
        _check_repository("repositories", repository)
    with in_field("domains"):
        for domain in spec.domains:
            check_stored(domain, parse_domain(domain).removeprefix(WILDCARD))
    for ports in spec.ports:
        if not 0 < ports.first <= ports.last < 1 << 16:
            raise refuse("ports", f"{show_ports(ports)} is not a range of ports; write it as 8000-8099")
    for network in spec.networks:
        check_name("networks", network, dots=True)
        if network in (INGRESS_NETWORK, *PREDEFINED_NETWORKS):
            raise refuse("networks", f"{network!r} cannot be shared; for the host's network, allow host-network")
    for entry in spec.allowed:
        check_allowance(entry)
    _check_limits(spec)


def _check_limits(spec: TeamSpec) -> None:
    with in_field("constraints"):
        for constraint in spec.constraints:
            check_text("constraints", constraint)
            parse_constraint(constraint)
    with in_field("denied"):
        for subnet in spec.denied:
            parse_subnet(subnet)
    for field in ("quota", "limits"):
        if any(value < 0 for _, value in getattr(spec, field).ListFields()):
            raise refuse(field, "must not be negative")
    for field, least in _LEAST.items():
        if 0 < getattr(spec.limits, field) < least:
            noun, _, show = LIMITS[field]
            raise refuse("limits", f"the limit for the {noun} must be at least {show(least)}, or 0 for none")


def _check_prefix(field: str, prefix: str, pattern: re.Pattern[str]) -> None:
    if len(prefix) > MAX_PREFIX or not pattern.fullmatch(prefix):
        raise refuse(
            field, f"{prefix[:80]!r} is not valid; use up to {MAX_PREFIX} of a-z and 0-9, with '-' between them"
        )
    if prefix in _RESERVED or _is_of_swarm(prefix):
        raise refuse(field, f"the swarm itself uses the name {prefix!r}; choose another")


def _check_repository(field: str, text: str) -> None:
    with in_field(field):
        check_repository(text)
        check_stored(text, parse_repository(text))


def check_allowance(entry: str) -> None:
    check_text("allowed", entry)
    name, equals, value = entry.partition("=")
    if name not in list(Allowance):
        raise refuse("allowed", f"{name[:80]!r} is not known; use one of {', '.join(Allowance)}")
    if name == Allowance.IMAGE:
        _check_repository("allowed", value)
    elif equals and (name in _WITHOUT_VALUE or not value):
        raise refuse("allowed", f"write {entry[:80]!r} as {name!r}, without a value")
    elif name == Allowance.EGRESS and value:
        with in_field("allowed"):
            parse_destination(value)
    elif name == Allowance.CAP_ADD and value:
        if not is_capability(value):
            raise refuse("allowed", f"{value[:80]!r} is not a capability; `man 7 capabilities` lists them")
        with in_field("allowed"):
            check_stored(value, capability_name(value).removeprefix("CAP_"))
