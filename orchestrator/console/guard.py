"""Decides who may send requests to the dashboard.

The dashboard acts with the rights of the user who started it, so no other user may use it:

* Other users of this machine can connect to the port. They do not have the token of the link, which works until one browser
  has used it. This browser gets a cookie.
* Other users can serve pages on other ports, and browsers send a cookie to all ports of a host. So all pages are below a
  random path, and the cookie is only for this path.
* Other web sites can make the browser send requests. Their forms and WebSockets have another `Origin`, and names that they
  point to this machine show in `Host`.
"""

import asyncio
import hmac
from collections.abc import Callable
from http.cookies import CookieError, SimpleCookie

from swarm.http.messages import Document, Request, plain

from orchestrator.console.layout import finished
from orchestrator.console.site import UserSite

HOSTS = ("127.0.0.1", "localhost", "[::1]")
OPEN = "open"


class Guard:
    """Admits only the browser that has opened the dashboard's link.

    `new_token` returns another unguessable token each time."""

    def __init__(self, new_token: Callable[[], str]) -> None:
        self._link_token = new_token()
        self._session = new_token()
        self._front = f"/{new_token()}/"
        self.opened = asyncio.Event()  # set when a browser has used the link

    def link(self, port: int) -> str:
        """Opens the dashboard, once."""
        return f"http://127.0.0.1:{port}{self._front}{OPEN}?token={self._link_token}"

    async def handle(self, site: UserSite, request: Request) -> Document:
        """Passes the request to the site, if it is allowed."""
        response = self._refusal(request) or await site.handle(request, request.path.removeprefix(self._front))
        return finished(response, request)

    def _refusal(self, request: Request) -> Document | None:
        """The response to a request that is not allowed, or that opens the dashboard. None if the request is allowed."""
        host = request.headers.get("host", "")
        if host.rpartition(":")[0] not in HOSTS:
            return plain("403 Forbidden", "open the dashboard at 127.0.0.1, as its link says")
        is_known = request.path.startswith(self._front) and _same(_cookie(request, host), self._session)
        if request.path == f"{self._front}{OPEN}":
            return self._opened(request, host.rpartition(":")[2], is_known)
        if not is_known and request.headers.get("sec-fetch-site") == "cross-site":
            # Browsers send the cookie only if one of our own pages, or the user, asks. So let this response ask again.
            return plain("200 OK", "the dashboard opens", Refresh="0")
        if not is_known:
            return plain(
                "401 Unauthorized",
                "this address works only in the browser that opened the link of `swarmctl dashboard`; run that command, "
                "open its link, and append what follows the last / here. Addresses of the console can be shared; "
                "`swarmctl console enable` turns it on",
            )
        acts = request.method not in ("GET", "HEAD") or "sec-websocket-key" in request.headers
        if acts and request.headers.get("origin") != f"http://{host}":
            return plain("403 Forbidden", "this request comes from another site")
        return None

    def _opened(self, request: Request, port: str, is_known: bool) -> Document:
        """Answers the link: sets the session's cookie, and redirects to the front page.

        `is_known`: this browser has used the link already."""
        headers = {"Location": self._front}
        if not is_known:
            if not self._link_token or not _same(request.query.get("token", ""), self._link_token):
                return plain("401 Unauthorized", "this link was used already; run `swarmctl dashboard` again")
            self._link_token = ""
            self.opened.set()
            cookie = f"{_cookie_name(port)}={self._session}; Path={self._front}; HttpOnly; SameSite=Strict"
            headers["Set-Cookie"] = cookie
        return plain("303 See Other", "the dashboard is open", **headers)


def _same(given: str, secret: str) -> bool:
    return hmac.compare_digest(given.encode(), secret.encode())


def _cookie_name(port: str) -> str:
    """The name of the session's cookie. It has the port, because browsers keep the cookies of a host's ports together."""
    return f"swarm-{port}"


def _cookie(request: Request, host: str) -> str:
    try:
        found = SimpleCookie(request.headers.get("cookie", "")).get(_cookie_name(host.rpartition(":")[2]))
    except CookieError:
        return ""
    return "" if found is None else found.value
