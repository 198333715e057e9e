"""Reads the requests of browsers as the proxy passes them on, and builds redirects and cookies."""

import ipaddress
import math
import re
from dataclasses import replace

from swarm.basics.clock import Clock
from swarm.basics.errors import ResourceExhausted
from swarm.http.messages import Document, Request, plain
from swarm.rpc.limits import RateLimit

SESSION_COOKIE = "__Host-swarm-session"
ATTEMPTS_AT_ONCE, ATTEMPTS_A_SECOND = 30, 0.5  # of one address


def cookies_of(request: Request) -> list[tuple[str, str]]:
    """The cookies that could be ours. `http.cookies` would drop them after any odd cookie of a sibling domain."""
    pairs = (pair.strip(" ").partition("=") for header in request.headers.every("cookie") for pair in header.split(";"))
    return [(name, value) for name, _, value in pairs if re.fullmatch(r"[A-Za-z0-9_=-]+", value)]


def cookie_of(request: Request, name: str) -> str:
    """The value of a request's cookie. Empty if there is none."""
    return next((value for key, value in cookies_of(request) if key == name), "")


def with_cookie(response: Document, name: str, value: str, seconds: int) -> Document:
    """Adds a cookie to a response. It is `Lax`, because identity providers and sites with `login` send the browser here."""
    cookie = f"{name}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax"
    return replace(response, cookies=(*response.cookies, cookie))


def redirect(location: str) -> Document:
    return plain("303 See Other", "Continue at the next address.", Location=location)


def local_path(text: str) -> str:
    """The text if it is a path of the same site, and otherwise the front page."""
    return text if re.fullmatch(r"/(?![/\\])[!-~]*", text) else "/"


def host_of(request: Request) -> str:
    """The request's host without the port, as the proxy reads it."""
    return request.headers.get("host", "").partition(":")[0].lower().rstrip(".")


def origin_at(host: str, request: Request) -> str:
    """The origin of another domain of the proxy. It keeps the request's port, as the proxy's own redirects do."""
    _, colon, port = request.headers.get("host", "").partition(":")
    return f"https://{host}{colon}{port}"


def address_of(request: Request) -> str:
    return request.headers.get("x-real-ip", "")


def navigates(request: Request) -> bool:
    """Whether the browser will show the response as a page."""
    return _only_reads(request) and request.headers.get("sec-fetch-mode", "navigate") == "navigate"


def is_foreign(request: Request) -> bool:
    """Whether a page of another origin sent the request, other than by a link. That of a sibling domain has our cookie."""
    if navigates(request):
        return False
    if "origin" in request.headers or not _only_reads(request):
        return request.headers.get("origin") != f"https://{request.headers.get('host')}"
    return request.headers.get("sec-fetch-site") in ("same-site", "cross-site")


def _only_reads(request: Request) -> bool:
    return request.method in ("GET", "HEAD") and "sec-websocket-key" not in request.headers


class Attempts:
    """Limits the requests for which the console calls the managers without a session."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._limit = clock, RateLimit(ATTEMPTS_A_SECOND, ATTEMPTS_AT_ONCE)

    def count(self, request: Request) -> None:
        """Counts an attempt against its client's limit. Raises ResourceExhausted. One IPv6 client usually has a whole /64."""
        address = address_of(request)
        is_ipv6 = ":" in address and "." not in address
        client = ipaddress.ip_network(f"{address}/64", strict=False) if is_ipv6 else address
        if wait := self._limit.take(client, self._clock.monotonic()):
            raise ResourceExhausted(f"there were too many attempts from your address; wait {math.ceil(wait)} s")
