"""Chooses the proxy for a registry request. Pure.

Our requests must take the same route as buildah's, so the rules follow Go's: NO_PROXY may hold domains, wildcards and
subnets, and loopback never uses a proxy.
"""

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit


def proxy_for(url: str, environment: Mapping[str, str]) -> str:
    """The proxy's URL, or an empty string for a direct connection. Raises ValueError if `url` is invalid."""

    def variable(name: str) -> str:
        return environment.get(name.upper()) or environment.get(name, "")

    parts = urlsplit(url)
    proxy = variable(f"{parts.scheme}_proxy")
    exceptions = ["localhost", "127.0.0.0/8", "::1", *variable("no_proxy").lower().split(",")]
    port = parts.port or (443 if parts.scheme == "https" else 80)
    if not proxy or any(_matches(entry.strip(), parts.hostname or "", port) for entry in exceptions):
        return ""
    return proxy if "://" in proxy else f"http://{proxy}"


def _matches(entry: str, host: str, port: int) -> bool:
    name = entry.removesuffix(f":{port}").strip("[]")
    with suppress(ValueError):
        return ip_address(host) in ip_network(name, strict=False)
    if name.startswith("*"):
        return host.endswith(name[1:])
    return bool(name) and f".{host}".endswith(f".{name.lstrip('.')}")
