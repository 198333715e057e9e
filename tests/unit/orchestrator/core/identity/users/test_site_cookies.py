"""Who gets a cookie for a route with `login`, and what proxies learn of it."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument, PermissionDenied, Unauthenticated
from swarm.specs.https.console import cookie_digest
from swarm.specs.https.routes import parse_route
from swarm.v1.console_pb2 import CreateSiteCodeRequest, RedeemSiteCodeRequest
from swarm.v1.types_pb2 import Service, ServiceSpec
from swarm.v1.users_pb2 import Credential, Membership, Rights, User, UserSpec

from orchestrator.core.identity.users import credentials
from orchestrator.core.identity.users.site_cookies import (
    CODE_SECONDS,
    MAX_COOKIES,
    add_login_code,
    redeem_code,
    session_details_for_proxies,
)
from orchestrator.core.store import Create, Remove, Snapshot, Store, Update, kinds

ROUTES = ("*.shop.test,login=shop", "open.shop.test", "root.test,login=@admins", "blog.test,login=blog")
RIGHTS = Rights(teams=[Membership(team="shop")])
OBJECTS = (
    Service(id="web", spec=ServiceSpec(name="web", routes=map(parse_route, ROUTES))),
    User(id="u", spec=UserSpec(name="ann", rights=RIGHTS)),
    Credential(id="s", user_id="u", expires_at=timestamp(1000)),
)
START = Store().snapshot().with_changes([Create(each) for each in OBJECTS])


def with_code(snapshot: Snapshot = START, host: str = "a.shop.test") -> Snapshot:
    return snapshot.with_changes(add_login_code(snapshot, CreateSiteCodeRequest(host=host, state="mine"), "s.code", 0))


def redeemed(snapshot: Snapshot, now: float = 1, **other: str) -> Snapshot:
    fields = {"host": "a.shop.test", "state": "mine", "code": "s.code", "digest": cookie_digest("first"), **other}
    return snapshot.with_changes(redeem_code(snapshot, RedeemSiteCodeRequest(**fields), now))


@pytest.mark.parametrize("host", ["open.shop.test", "root.test", "blog.test", "other.test", "other/.shop.test"])
def test_a_code_is_only_for_a_site_of_the_users_teams(host: str) -> None:
    with pytest.raises((PermissionDenied, InvalidArgument)):
        with_code(host=host)


def test_a_code_works_once_and_soon_for_its_browser_and_host() -> None:
    assert session_details_for_proxies(with_code(), "s") is None
    for other in ({"now": CODE_SECONDS}, {"state": "x"}, {"host": "b.shop.test"}, {"code": "s.x"}, {"code": ""}):
        with pytest.raises(Unauthenticated):
            redeemed(with_code(), **other)
    repeated = redeemed(redeemed(with_code()))
    with pytest.raises(Unauthenticated):
        redeemed(repeated, digest=cookie_digest("second"))


@pytest.mark.parametrize("digest", ["", cookie_digest("first").lower(), cookie_digest("first") + "\n"])
def test_only_a_digest_goes_to_the_proxies(digest: str) -> None:
    with pytest.raises(InvalidArgument, match="digest: give the SHA-256 of the cookie"):
        redeemed(with_code(), digest=digest)


def test_a_cookie_ends_with_its_session_or_rights_or_after_too_many_others() -> None:
    snapshot = redeemed(with_code())
    login = session_details_for_proxies(snapshot, "s")
    assert (login.user, login.teams, login.cookies[0].expires_at.seconds) == ("ann", ["shop"], 1000)
    for change in (
        credentials.end(snapshot.table(kinds.CREDENTIAL)["s"]),
        Remove(kinds.USER, "u"),
        Update(User(id="u", spec=UserSpec(name="ann"))),
        Update(User(id="u", spec=UserSpec(name="ann", rights=RIGHTS, disabled=True))),
    ):
        assert session_details_for_proxies(snapshot.with_changes([change]), "s") is None
    for _ in range(MAX_COOKIES):
        snapshot = with_code(snapshot)
    assert session_details_for_proxies(snapshot, "s") is None


def test_a_refusal_does_not_begin_with_the_host_which_its_page_would_capitalise() -> None:
    with pytest.raises(PermissionDenied, match=r"^your teams may not open root\.test"):
        with_code(host="root.test")
