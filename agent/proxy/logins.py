"""HAProxy's rules and map for the route option `login`. Pure.

The cookie is random. HAProxy looks its digest and the host up in a map, which the agent changes without a reload. So a
request needs neither the console nor a manager, and a login ends when its entry is removed. Signed cookies would cost
more for each request, and would still need a list of the revoked ones.
"""

import re
from collections.abc import Iterator
from urllib.parse import quote

from swarm.basics.errors import InvalidArgument
from swarm.specs.https.console import SITE_COOKIE, SITE_LOGIN_PATH, USER_HEADER
from swarm.specs.https.routes import ADMINS
from swarm.v1.proxy_pb2 import ProxyLogin
from swarm.v1.routes_pb2 import Route

from agent.proxy.responses import answer

MAP = "logins.map"
STREAMS = "streams"
PREFLIGHT_SECONDS = 600  # for which browsers keep the answer
TABLE = f"backend {STREAMS}\n  stick-table type string len 112 size 100k expire 1s\n"  # entries in use do not expire

# `txn.began` is the time of the request in milliseconds (`traffic.counters`).
_LOOK_UP = (
    f"http-request set-var(txn.login) req.cook({SITE_COOKIE}),sha2,hex,concat(@,txn.host),map_str({MAP})",
    "acl logged_in var(txn.login),field(1,:),sub(txn.began) gt 0",
)
_IS_NAMED = "{ var(txn.named_origin) -m found }"
_NAME_USER = f"http-request add-header {USER_HEADER} %[var(txn.login),field(2,:)]"  # frontends remove the client's

IDENTIFY = (*_LOOK_UP, f"{_NAME_USER} if logged_in")
STRIP_COOKIE = (
    f"http-request replace-header cookie '^(?:{SITE_COOKIE}=[^;]*;? *|(.*?); *{SITE_COOKIE}=[^;]*)(.*)' '\\1\\2'",
    "http-request del-header cookie unless { req.fhdr(cookie) -m len gt 0 }",
)


def entries_of(login: ProxyLogin) -> Iterator[tuple[str, str]]:
    """The entries of HAProxy's map for a login's cookies: `DIGEST@HOST` and `EXPIRY:USER:/TEAM/TEAM/`.

    Raises InvalidArgument."""
    teams = "/".join(quote(team, safe="@") for team in login.teams)
    for cookie in login.cookies:
        key = f"{cookie.digest}@{cookie.host}"
        if not re.fullmatch(r"[0-9A-F]{64}@[a-z0-9._-]+", key):
            raise InvalidArgument("a cookie has no valid digest and host")
        yield key, f"{cookie.expires_at.ToMilliseconds()}:{quote(login.user, safe='@+')}:/{teams}/"


def parse_map(shown: str) -> dict[str, str]:
    """The entries in HAProxy's answer to `show map`."""
    return dict(re.findall(r"^0x\w+ (\S+) (\S+)$", shown, re.MULTILINE))


def track_streams(route: Route) -> Iterator[str]:
    """Fills the table for `streams`. Must precede the rules of `traffic.counters`.

    HAProxy 2.6 has three counters. If the route has a rate limit, none is free, so streams use that of the metrics."""
    if not route.login:
        return
    key = "%[var(txn.login),sha2,hex]/%[bc_src_port]/%[bc_dst]:%[bc_dst_port]"
    is_stream = "{ status 101 } || { res.hdr(content-type) -i -m beg text/event-stream }"
    yield f"http-response set-var-fmt(txn.stream) {key} if {is_stream}"
    yield f"http-response track-sc{2 if route.rate else 0} var(txn.stream) table {STREAMS}"


def share_responses(route: Route) -> Iterator[str]:
    """Lets the pages of the named origins read all responses, also refusals. Must precede the rules of `traffic.counters`."""
    if not route.allow_origins:
        return
    yield from (f"acl named_origin req.fhdr(origin) -m str {origin}" for origin in route.allow_origins)
    yield "http-request set-var(txn.named_origin) req.fhdr(origin) if named_origin"
    yield f"http-after-response set-header access-control-allow-origin %[var(txn.named_origin)] if {_IS_NAMED}"
    yield f"http-after-response set-header access-control-allow-credentials true if {_IS_NAMED}"
    yield "http-after-response add-header vary origin"


def _preflight() -> str:
    """The rule that answers a CORS preflight request in the proxy.

    Such a request never has the cookie, and anybody can send one. So it must not reach a task, which may treat it like a
    GET."""
    method, headers = (f"req.fhdr(access-control-request-{what})" for what in ("method", "headers"))
    allowed = f"hdr access-control-allow-methods %[{method}] hdr access-control-allow-headers %[{headers}]"
    is_preflight = f"METH_OPTIONS {_IS_NAMED} {{ {method} -m found }}"
    return f"http-request return status 204 {allowed} hdr access-control-max-age {PREFLIGHT_SECONDS} if {is_preflight}"


def admit(route: Route) -> Iterator[str]:
    """Lets only the team's members and administrators pass."""
    team = route.login
    if route.allow_origins:
        yield _preflight()
    yield from _LOOK_UP
    yield "acl navigates req.hdr(sec-fetch-mode) -m str navigate"
    yield "acl navigates req.hdr_cnt(sec-fetch-mode) eq 0"
    yield f"http-request redirect location {SITE_LOGIN_PATH}?back=%[pathq,url_enc] if !logged_in METH_GET navigates"
    yield f"{answer(401, 'Load the page again to log in.')} unless logged_in"
    yield f"{answer(403, 'This site is not for your teams.')} unless {{ var(txn.login) -m sub /{team}/ /{ADMINS}/ }}"
    # Browsers also send the cookie from sibling domains, which may be another team's.
    yield "acl own_origin req.hdr_cnt(origin) eq 0"
    yield "acl own_origin req.hdr(sec-fetch-site) -m str same-origin"
    if route.allow_origins:
        yield "acl own_origin var(txn.named_origin) -m found"
    yield "http-request set-var-fmt(txn.origin) https://%[req.hdr(host)] unless own_origin"
    foreign = "{ var(txn.origin) -m found } !{ req.fhdr(origin),strcmp(txn.origin) eq 0 }"
    yield f"{answer(403, 'This request comes from another site.')} if {foreign}"
    yield _NAME_USER
