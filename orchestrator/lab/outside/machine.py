"""Reads how this machine reaches the outside: its name servers, its HTTP proxy and its networks."""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple
from urllib.parse import SplitResult, urlsplit

from swarm.host.http_proxy import proxy_settings
from swarm.host.networking import is_own_address, name_servers_in
from swarm.network.subnets import free_pool, site_of

from orchestrator.lab import wiring

DNS_PORT = 53
RESOLV_CONF = Path("/etc/resolv.conf")
RESOLVED_SERVERS = Path("/run/systemd/resolve/resolv.conf")  # those that systemd-resolved asks
SYSTEM_VARIABLES = Path("/etc/environment")
FIRST_SUBNETS = IPv4Network("10.0.0.0/12")  # those of a swarm's first 256 networks
_DEFAULT_PORTS = {"http": 80, "https": 443}
_SOCKS_PORT = 1080
_CONTAINER_BRIDGES = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|sw.*")  # Docker's and ours


class OutsideServer(NamedTuple):
    """A name server or a proxy."""

    address: IPv4Address | IPv6Address
    port: int
    protocol: str = "tcp"

    def is_on_this_machine(self) -> bool:
        return is_own_address(str(self.address))


@dataclass(frozen=True)
class Machine:
    name_servers: Sequence[IPv4Address | IPv6Address] = ()
    proxy: Mapping[str, str] | None = None  # see `proxy_settings`
    networks: Sequence[IPv4Network] = ()  # those that it is known to reach
    is_online: bool = True  # it has a default route

    @property
    def dns(self) -> list[OutsideServer]:
        return [
            OutsideServer(address, DNS_PORT, protocol) for address in self.name_servers for protocol in ("udp", "tcp")
        ]

    @property
    def proxies(self) -> list[OutsideServer]:
        """The machine's proxies that are given by an address, or as `localhost`."""
        return list(dict.fromkeys(filter(None, map(proxy_server, proxy_urls(self.proxy or {}).values()))))

    def address_pools(self) -> list[str]:
        """The pools for a swarm whose networks must not hide those of the machine. Empty if the default will do."""
        sites = list(map(site_of, self.networks))
        pool = free_pool(sites) if any(map(FIRST_SUBNETS.overlaps, sites)) else None
        return [str(pool)] if pool else []


async def read() -> Machine:
    routes = await wiring.routes()
    name_servers, proxy = _name_servers(RESOLV_CONF), proxy_in(os.environ, _text(SYSTEM_VARIABLES))
    servers = [*name_servers, *_name_servers(RESOLVED_SERVERS)]
    servers += (server.address for server in Machine(proxy=proxy).proxies)
    networks = [one.subnet for one in routes if not one.is_default and not _CONTAINER_BRIDGES.fullmatch(one.interface)]
    networks += (IPv4Network(address) for address in servers if address.version == 4)
    return Machine(name_servers, proxy, networks, any(route.is_default for route in routes))


def proxy_in(environment: Mapping[str, str], system_variables: str) -> dict[str, str] | None:
    """The proxy's variables in the environment, or else in the text of /etc/environment, which `sudo` may not read."""
    lines = re.findall(r"""^\s*(?:export\s+)?(\w+)=["']?([^"'\r\n]*)""", system_variables, re.MULTILINE)
    for variables in (environment, dict(lines)):
        if proxy_urls(values := proxy_settings(variables)):
            return {name: value.strip() for name, value in values.items()}
    return None


def proxy_urls(variables: Mapping[str, str]) -> dict[str, SplitResult]:
    """The URL in each variable that names a proxy. As for curl, the scheme may be missing."""
    urls = {}
    for name, value in variables.items():
        if value and name != "no_proxy":
            with suppress(ValueError):
                urls[name] = urlsplit(value if "://" in value else f"http://{value}")
    return urls


def proxy_server(url: SplitResult) -> OutsideServer | None:
    """The address and port in a proxy's URL. None if it has a host name, or is invalid."""
    with suppress(ValueError):
        address = ip_address("127.0.0.1" if url.hostname == "localhost" else url.hostname or "")
        return OutsideServer(address, url.port or _DEFAULT_PORTS.get(url.scheme, _SOCKS_PORT))
    return None


def _name_servers(resolv_conf: Path) -> list[IPv4Address | IPv6Address]:
    return list(map(ip_address, name_servers_in(_text(resolv_conf))))


def _text(path: Path) -> str:
    with suppress(OSError):
        return path.read_text(errors="replace")
    return ""
