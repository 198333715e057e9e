"""The cookies that let a logged-in user open routes that have the option `login`. Pure.

The browser first gets a one-time *code*, and exchanges it for a site's cookie. The cookies are stored in the user's
session, so they end with it. `orchestrator.console.access.site_login` describes the steps of such a login.
"""

import re

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InvalidArgument, PermissionDenied, Unauthenticated
from swarm.specs.https.console import SITE_COOKIE_SECONDS, cookie_digest
from swarm.specs.https.routes import ADMINS
from swarm.specs.networking.domains import WILDCARD
from swarm.v1.console_pb2 import CreateSiteCodeRequest, RedeemSiteCodeRequest
from swarm.v1.proxy_pb2 import ProxyLogin
from swarm.v1.users_pb2 import Credential, SiteCookie

from orchestrator.core.identity.users.rights import granted_rights
from orchestrator.core.queries.clone_guards import spec_with_effective_routes
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds

CODE_SECONDS = 60
MAX_COOKIES = 32  # of a session; a further one replaces the oldest


def format_login_code(session_id: str, secret: str) -> str:
    return f"{session_id}.{secret}"


def add_login_code(snapshot: Snapshot, request: CreateSiteCodeRequest, code: str, now: float) -> list[Change]:
    """Stores a code that a browser can exchange for a site's cookie.

    Raises PermissionDenied unless a route of the site has the option `login`, and the user of the code's session is an
    administrator or in the team that the option names."""
    host = request.host
    if not re.fullmatch(r"[a-z0-9._-]{1,253}", host):
        raise InvalidArgument("the site's host name is not a valid domain")
    session = _session_of_code(snapshot, code)
    teams, admitted = _user_and_teams_of_session(snapshot, session).teams, _teams_allowed_to_open_site(snapshot, host)
    if not admitted or (ADMINS not in teams and admitted.isdisjoint(teams)):
        raise PermissionDenied(f"your teams may not open {host}; ask an administrator")
    cookies = [each for each in session.site_cookies if seconds_of(each.expires_at) > now]
    digest = _code_digest(code, host, request.state)
    cookies.append(SiteCookie(host=host, code_digest=digest, expires_at=timestamp(now + CODE_SECONDS)))
    changed = copy_of(session)
    del changed.site_cookies[:]
    changed.site_cookies.extend(cookies[-MAX_COOKIES:])
    return [Update(changed)]


def redeem_code(snapshot: Snapshot, request: RedeemSiteCodeRequest, now: float) -> list[Change]:
    """Exchanges a code for a site's cookie.

    Raises Unauthenticated if the code is unknown or has expired, or was exchanged for another cookie. The same request may
    be repeated."""
    if not re.fullmatch(r"[0-9A-F]{64}", request.digest):
        raise InvalidArgument("digest: give the SHA-256 of the cookie, in hexadecimal capitals")
    session = copy_of(_session_of_code(snapshot, request.code))
    wanted = _code_digest(request.code, request.host, request.state)
    for cookie in session.site_cookies:
        if cookie.code_digest == wanted and seconds_of(cookie.expires_at) > now:
            if cookie.digest == request.digest:
                return []
            if not cookie.digest:
                cookie.digest = request.digest
                cookie.expires_at.CopyFrom(timestamp(min(now + SITE_COOKIE_SECONDS, seconds_of(session.expires_at))))
                return [Update(session)]
    raise Unauthenticated("this login was used, has expired, or began in another browser; open the site again")


def session_details_for_proxies(snapshot: Snapshot, session_id: str) -> ProxyLogin | None:
    """The user, teams and cookies of a session, for the proxies. The proxies check the expiry.

    None if the session has no cookies, or if its user is neither an administrator nor in a team."""
    session = snapshot.table(kinds.CREDENTIAL).get(session_id)
    if session is None or not session.site_cookies:
        return None
    login = _user_and_teams_of_session(snapshot, session)
    for cookie in session.site_cookies:
        if cookie.digest and cookie.expires_at.seconds <= session.expires_at.seconds:  # else the session was ended
            login.cookies.add(host=cookie.host, digest=cookie.digest, expires_at=cookie.expires_at)
    return login if login.teams and login.cookies else None


def _session_of_code(snapshot: Snapshot, code: str) -> Credential:
    return snapshot.table(kinds.CREDENTIAL).get(code.partition(".")[0]) or Credential()


def _user_and_teams_of_session(snapshot: Snapshot, session: Credential) -> ProxyLogin:
    user = snapshot.table(kinds.USER).get(session.user_id)
    if user is None or user.spec.disabled:
        return ProxyLogin()
    rights = granted_rights(snapshot, user)
    teams = {ADMINS} if any(each.admin for each in rights) else {one.team for each in rights for one in each.teams}
    return ProxyLogin(id=session.id, user=user.spec.name, teams=sorted(teams))


def _teams_allowed_to_open_site(snapshot: Snapshot, host: str) -> set[str]:
    """The teams that may open a host: the values of `login` in the routes that serve it."""
    domain = host if snapshot.services.with_domain(host) else WILDCARD + host.partition(".")[2]
    routes = (
        route
        for service in snapshot.services.with_domain(domain)
        for route in spec_with_effective_routes(snapshot, service.spec).routes
    )
    return {route.login for route in routes if route.login and route.domain == domain}


def _code_digest(code: str, host: str, state: str) -> str:
    return cookie_digest(f"{code} {host} {state}")
