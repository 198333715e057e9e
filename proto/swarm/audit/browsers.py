"""Names the address of a console's user in the audit log.

The console calls the managers for a browser, and states its address in each call. It has that address from the proxy, which
replaces the headers that a visitor could forge. But any other client can state an address too. So a manager believes it only
on loopback. From a proxy node it records both addresses, because that node's containers share its address.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from urllib.parse import quote, unquote
lazy import ipaddress

BROWSER_KEY = "swarm-browser-address"
_VIA = " via "

browser_address: ContextVar[str] = ContextVar("browser_address", default="")  # of the request that the console serves


def browser_options() -> dict[str, Any]:
    """The options of a gRPC call that state the browser's address. Only the console has any."""
    address = browser_address.get()
    return {"metadata": ((BROWSER_KEY, quote(address)),)} if address else {}


def origin_of(caller: str, stated: str, is_proxy_node: Callable[[str], bool]) -> str:
    """The origin of a call from the address `caller`, whose metadata has `stated` as the browser's address."""
    if not caller or not stated:
        return caller
    try:
        browser = ipaddress.ip_address(unquote(stated).removeprefix("::ffff:").partition("%")[0])
    except ValueError:
        return caller
    if ipaddress.ip_address(caller).is_loopback:
        return str(browser)
    return f"{browser}{_VIA}{caller}" if is_proxy_node(caller) else caller


def trusted_address(origin: str) -> str:
    """The address in an origin that the caller cannot have chosen."""
    return origin.rpartition(_VIA)[2]
