"""The driver options of networks and endpoints: what they mean, and which have no effect.

Docker accepts any option, so an unknown one only gets a warning. An option is refused if ignoring it would isolate
containers less than the user asked for.
"""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument
from swarm.network.mesh import ENCRYPTED_OPTION
from swarm.specs.networking.networks import MTU_OPTIONS

_BRIDGE = "com.docker.network.bridge."
ICC = f"{_BRIDGE}enable_icc"
MASQUERADE = f"{_BRIDGE}enable_ip_masquerade"
HOST_BINDING = f"{_BRIDGE}host_binding_ipv4"
INHIBIT_IPV4 = f"{_BRIDGE}inhibit_ipv4"
GATEWAY_MODES = {4: f"{_BRIDGE}gateway_mode_ipv4", 6: f"{_BRIDGE}gateway_mode_ipv6"}  # by IP version
ENDPOINT_SYSCTLS = "com.docker.network.endpoint.sysctls"
INTERFACE = "IFNAME"  # stands for the endpoint's interface in its sysctls

_TRUE, _FALSE = ("true", "t", "1"), ("false", "f", "0")
_MODES, _IGNORED_MODES = ("nat", "isolated"), ("routed", "nat-unprotected")
_SYSCTL = re.compile(rf"(net\.(?:ipv4|ipv6|mpls)\.[a-z]+)\.(?i:{INTERFACE})\.([a-z0-9_]+=[ -~]+)")


@dataclass(frozen=True)
class BridgeOptions:
    """How a bridge network isolates its containers."""

    icc: bool = True  # whether they reach each other directly
    masquerade: bool = True  # whether their packets leave with the host's address
    host_binding: str = ""  # the address of published ports that name none; empty: all
    isolated: frozenset[int] = frozenset()  # the IP versions in which they cannot reach their host


def bridge_options(options: Mapping[str, str]) -> BridgeOptions:
    """Reads the options of a bridge network.

    An invalid value counts as the default, because earlier releases stored any value."""
    isolated = {version for version, key in GATEWAY_MODES.items() if options.get(key) == "isolated"}
    if options.get(INHIBIT_IPV4, "").lower() in _TRUE:
        isolated.add(4)
    return BridgeOptions(
        icc=options.get(ICC, "").lower() not in _FALSE,
        masquerade=options.get(MASQUERADE, "").lower() not in _FALSE,
        host_binding=_address(options.get(HOST_BINDING, "")),
        isolated=frozenset(isolated),
    )


def _address(text: str) -> str:
    """The IP address in its normal form, or "" if `text` is no address."""
    try:
        return "" if "%" in text else str(ipaddress.ip_address(text))
    except ValueError:
        return ""


def check_bridge_options(options: Mapping[str, str], *, internal: bool) -> None:
    """Raises InvalidArgument if an option of a bridge network is invalid."""
    for key, value in options.items():
        if key in (ICC, MASQUERADE, INHIBIT_IPV4) and value.lower() not in (*_TRUE, *_FALSE):
            raise _invalid(key, value, "true or false")
        if key in GATEWAY_MODES.values() and value not in (*_MODES, *_IGNORED_MODES):
            raise _invalid(key, value, " or ".join(_MODES))
        if key == HOST_BINDING and not _address(value):
            raise _invalid(key, value, "an address of the host, such as 127.0.0.1")
        if bridge_options({key: value}).isolated and not internal:
            raise InvalidArgument(f"option {key}={value} works only in an internal network; add --internal")


def _invalid(key: str, value: str, wanted: str) -> InvalidArgument:
    return InvalidArgument(f"option {key}: {value[:80]!r} is not valid; give {wanted}")


def check_overlay_options(options: Mapping[str, str], *, internal: bool) -> None:
    """Raises InvalidArgument for the isolation that only bridges have. An internal overlay reaches no host anyway."""
    for key, value in options.items():
        asked = bridge_options({key: value})
        limits_ports = asked.host_binding not in ("", "0.0.0.0", "::")
        limits_egress = bool(asked.isolated) or not asked.masquerade
        if not asked.icc or limits_ports or (limits_egress and not internal):
            raise InvalidArgument(
                f"option {key}={value}: overlay networks lack this isolation; leave it out, and use separate or "
                "internal networks, or ports with an address"
            )


def overlay_warnings(options: Mapping[str, str]) -> list[str]:
    """One for each option without effect."""
    return [
        f"the option {key!r} has no effect; overlay networks have only mtu and {ENCRYPTED_OPTION}"
        for key in sorted(options.keys() - {*MTU_OPTIONS, ENCRYPTED_OPTION})
    ]


def bridge_warnings(options: Mapping[str, str]) -> list[str]:
    """One for each option without effect."""
    applied = {*MTU_OPTIONS, ICC, MASQUERADE, HOST_BINDING, INHIBIT_IPV4}
    applied |= {key for key in GATEWAY_MODES.values() if options.get(key) in _MODES}
    return [f"the option {key!r} has no effect on this bridge" for key in sorted(options.keys() - applied)]


def endpoint_warnings(options: Mapping[str, str]) -> list[str]:
    """One for each option without effect."""
    return [f"the endpoint option {key!r} has no effect" for key in sorted(options.keys() - {ENDPOINT_SYSCTLS})]


def endpoint_sysctls(options: Mapping[str, str]) -> list[str]:
    """The sysctls in an endpoint's options, each as NAME=VALUE with `INTERFACE` in its name. Raises InvalidArgument."""
    sysctls = []
    for text in filter(None, options.get(ENDPOINT_SYSCTLS, "").split(",")):
        found = _SYSCTL.fullmatch(text)
        if found is None:
            raise _invalid(ENDPOINT_SYSCTLS, text, f"a sysctl such as net.ipv4.conf.{INTERFACE}.log_martians=1")
        sysctls.append(f"{found[1]}.{INTERFACE}.{found[2]}")
    return sysctls
