"""Networks of one node, between our messages and Docker's JSON. Pure."""

import copy
import json
from collections.abc import Iterable

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import INGRESS_NETWORK
from swarm.rules.filters import Filters, has_name, is_true, matches
from swarm.specs.networking.networks import BUILTIN, mtu_of
from swarm.specs.networking.options import bridge_warnings
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.containers import docker_id, is_up
from orchestrator.docker.loose import Loose, parse, taken
from orchestrator.docker.parts import Json, ignored, parsing, refuse_unknown
from orchestrator.docker.times import moment, when

FILTERS = ("name", "id", "label", "driver", "scope", "type", "dangling")
_POOL = {"Subnet": "subnet", "Gateway": "gateway", "IPRange": "ip_range", "AuxiliaryAddresses": "reserved"}
_IGNORED = ("checkduplicate", "scope", "ingress", "configonly", "ipam.driver", "enableipv4")


def read_network(document: Loose) -> containers.LocalNetworkSpec:
    """Reads Docker's document for a new network. Raises InvalidArgument."""
    with parsing("the network"):
        rest = copy.deepcopy(document)
        check_ipv4(rest)
        ranges = taken(rest, "IPAM.Config") or ()
        ipv6 = list(filter(_is_ipv6, ranges))
        ipv4 = [one for one in ranges if one not in ipv6]
        options = rest.pop("Options") or {}
        spec = containers.LocalNetworkSpec(
            name=rest.pop("Name") or "",
            driver=rest.pop("Driver") or "bridge",
            **_read_pool(ipv4),
            internal=bool(rest.pop("Internal")),
            attachable=bool(rest.pop("Attachable")),
            labels=rest.pop("Labels") or {},
            options=options,
            mtu=mtu_of({key: value for key, value in options.items() if value}),
            document=json.dumps(document),
        )
        if rest.pop("EnableIPv6"):  # without it, Docker ignores an IPv6 subnet
            spec.ipv6.CopyFrom(containers.AddressPool(**_read_pool(ipv6)))
        if taken(rest, "IPAM.Driver") not in (None, "", "default"):
            raise InvalidArgument("addresses are managed by the driver default")
        taken(rest, "IPAM.Options")  # see `network_warnings`
        refuse_unknown(rest, _IGNORED)
    if not spec.name:
        raise InvalidArgument("a network needs a name")
    return spec


def check_ipv4(document: Json) -> None:
    """Raises InvalidArgument if IPv4 is turned off.

    With only a warning, containers would be reachable in a way that the user ruled out."""
    if document.get("EnableIPv4") is False:
        raise InvalidArgument("IPv4 cannot be turned off; leave out --ipv4=false")


def network_warnings(spec: containers.LocalNetworkSpec) -> list[str]:
    """One for each setting of a bridge that has no effect."""
    document = parse(spec.document.encode() or b"{}")
    fields = [path for path in ("Ingress", "ConfigOnly", "IPAM.Options") if taken(document, path)]
    warnings = [*ignored(fields), *bridge_warnings(spec.options)]
    if not spec.HasField("ipv6") and any(map(_is_ipv6, taken(document, "IPAM.Config") or ())):
        warnings.append("the IPv6 subnet has no effect without --ipv6")
    return warnings


def _is_ipv6(pool: Loose) -> bool:
    return ":" in (pool.get("Subnet") or "")


def _read_pool(ranges: list[Loose]) -> Json:
    """The fields for the addresses of one IP version."""
    if len(ranges) > 1:
        raise InvalidArgument("it has one subnet of each IP version")
    rest = ranges[0] if ranges else Loose()
    fields = {name: rest.pop(key) or None for key, name in _POOL.items()}
    refuse_unknown({"IPAM.Config": rest})
    return fields


def _shown_pool(pool: containers.LocalNetworkSpec | containers.AddressPool) -> Json:
    values = {key: getattr(pool, name) for key, name in _POOL.items()}
    return {key: value if isinstance(value, str) else dict(value) for key, value in values.items() if value}


def shown_network(each: containers.LocalNetwork) -> Json:
    """The network as Docker's API lists it, without its `members`."""
    spec = each.spec
    return {
        "Name": spec.name,
        "Id": each.id,
        "Created": when(each.created_at),
        "Scope": "swarm" if spec.driver == "overlay" else "local",
        "Driver": "null" if spec.driver == "none" else spec.driver or "bridge",
        "EnableIPv4": True,
        "EnableIPv6": spec.HasField("ipv6"),
        "IPAM": {
            "Driver": "default",
            "Options": None,
            "Config": [pool for pool in (_shown_pool(spec), _shown_pool(spec.ipv6)) if pool],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.driver == "overlay" and spec.name == INGRESS_NETWORK,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": dict(spec.options),
        "Labels": dict(spec.labels),
    }


def members(network_id: str, of_node: Iterable[containers.LocalContainer]) -> Json:
    """The `Containers` of a network: the running containers and tasks that have joined it."""
    return {
        docker_id(container): _endpoint(container, one)
        for container in filter(is_up, of_node)
        for one in container.endpoints
        if one.network_id == network_id
    }


def _endpoint(container: containers.LocalContainer, found: containers.LocalEndpoint) -> Json:
    return {
        "Name": container.name,
        "EndpointID": found.endpoint_id,
        "MacAddress": found.mac,
        "IPv4Address": f"{found.address}/{found.prefix_length}" if found.address else "",
        "IPv6Address": found.cidr6,
    }


def is_wanted(each: containers.LocalNetwork, filters: Filters, now: float = 0.0) -> bool:
    """Whether the network passes the filters. Raises InvalidArgument."""
    builtin = each.spec.name in BUILTIN
    fits = {
        "id": each.id.startswith,
        "driver": lambda driver: driver == shown_network(each)["Driver"],
        "scope": lambda scope: scope == shown_network(each)["Scope"],
        "type": lambda kind: kind == ("builtin" if builtin else "custom"),
        "until": lambda text: each.created_at.ToNanoseconds() < moment(text, now).ToNanoseconds(),
        "dangling": lambda word: is_true(word) == (not each.containers and not builtin),
    }
    return has_name(filters, each.spec.name) and matches(filters, fits, each.spec.labels)
