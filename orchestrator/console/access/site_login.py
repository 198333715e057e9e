"""Carries a login from the console's domain to a site, whose route has the option `login`. It takes three redirects:

1. At the site, the browser gets a random cookie that opens nothing. Its digest is the state.
2. At the console, the browser's session gets a code for this site and this state.
3. At the site, the code and the first cookie yield the real cookie. The managers send its digest to the proxies.

So a code works only once, and only in the browser that began. The site's tasks see none of these requests.

Tabs that begin together each get a first cookie, and the browser keeps only the last. The other tabs notice that in the third
step, and begin again with that cookie. So the browser holds one cookie, however many logins are under way.
"""

import secrets
from urllib.parse import urlencode

from swarm.http.messages import Document, Request
from swarm.specs.https.console import SITE_COOKIE, SITE_COOKIE_SECONDS, SITE_LOGIN_PATH, USER_HEADER, cookie_digest
from swarm.v1.console_pb2 import CreateSiteCodeRequest, RedeemSiteCodeRequest
from swarm.v1.console_pb2_grpc import SiteLoginStub

from orchestrator.console.access import browsers
from orchestrator.console.access.browsers import Attempts, origin_at, redirect, with_cookie
from orchestrator.console.access.managers import CALL_TIMEOUT, ManagerEndpoints
from orchestrator.console.access.sessions import BrowserSession

AUTHORIZE = "/authorize"


async def at_site(managers: ManagerEndpoints, attempts: Attempts, request: Request) -> Document:
    """Serves the first and the third step of a login, at the site's domain."""
    host, back = browsers.host_of(request), browsers.local_path(request.query.get("back", ""))
    if USER_HEADER in request.headers:  # another tab was faster
        return redirect(back)
    kept = browsers.cookie_of(request, SITE_COOKIE)
    first = kept or secrets.token_urlsafe()
    was_replaced = kept and request.query.get("state") not in (None, cookie_digest(kept))
    if "code" not in request.query or was_replaced:
        query = urlencode({"host": host, "state": cookie_digest(first), "back": back})
        to_console = redirect(f"{origin_at(managers.settings.domain, request)}{AUTHORIZE}?{query}")
        # If it were set again, it could replace the real cookie that another tab has just got.
        return to_console if kept else with_cookie(to_console, SITE_COOKIE, first, SITE_COOKIE_SECONDS)
    attempts.count(request)
    cookie = secrets.token_urlsafe()
    wanted = RedeemSiteCodeRequest(
        host=host, state=cookie_digest(first), code=request.query["code"], digest=cookie_digest(cookie)
    )
    await managers.anonymous.call(lambda channel: SiteLoginStub(channel).RedeemSiteCode, wanted, CALL_TIMEOUT)
    return with_cookie(redirect(back), SITE_COOKIE, cookie, SITE_COOKIE_SECONDS)


async def at_console(session: BrowserSession, request: Request) -> Document:
    """Serves the second step of a login, at the console's domain.

    The managers refuse a host that has no route for this user."""
    wanted = CreateSiteCodeRequest(host=request.query.get("host", ""), state=request.query.get("state", ""))
    made = await session.caller.call(lambda channel: SiteLoginStub(channel).CreateSiteCode, wanted, CALL_TIMEOUT)
    query = urlencode({"code": made.code, "state": wanted.state, "back": request.query.get("back", "")})
    return redirect(f"{origin_at(wanted.host, request)}{SITE_LOGIN_PATH}?{query}")
