"""What the console decides before it asks a manager. Here it knows none."""

from urllib.parse import urljoin, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.http.messages import MultiMap, Request
from swarm.specs.https.console import ConsoleSettings

from orchestrator.console.access.browsers import ATTEMPTS_AT_ONCE, SESSION_COOKIE, cookie_of, local_path
from orchestrator.console.access.gate import Gate
from orchestrator.console.access.login import ATTEMPT_COOKIE
from orchestrator.console.access.managers import ManagerEndpoints
from tests.support.clock import ManualClock

OWN = "https://console.test"


@pytest.fixture
def gate() -> Gate:
    return Gate(ManagerEndpoints(ConsoleSettings("console.test", [], 0, "")), ManualClock())


async def status(gate: Gate, method: str, path: str, query: dict[str, str] | None = None, **headers: str) -> int:
    named = {name.replace("_", "-"): value for name, value in {"host": "console.test", **headers}.items()}
    return int((await gate.handle(Request(method, path, MultiMap(query or {}), MultiMap(named)))).status[:3])


@pytest.mark.parametrize("origin", [{}, *({"origin": one} for one in ("null", "http://console.test", f"{OWN}:8443"))])
async def test_forms_and_websockets_need_the_consoles_origin(gate: Gate, origin: dict[str, str]) -> None:
    assert {await status(gate, "POST", path, **origin) for path in ("/login", "/logout", "/change")} == {403}
    assert await status(gate, "GET", "/shell", sec_websocket_key="k", **origin) == 403


async def test_without_a_session_only_the_login_is_served(gate: Gate) -> None:
    assert await status(gate, "GET", "/", sec_fetch_site="cross-site") == 303
    assert await status(gate, "GET", "/", sec_fetch_site="same-site", sec_fetch_mode="no-cors") == 403
    assert await status(gate, "POST", "/change", origin=OWN) == 401
    assert await status(gate, "GET", "/shell", origin=OWN, sec_websocket_key="k") == 401
    assert await status(gate, "GET", "/page.css") == 200
    assert await status(gate, "GET", "/login", {"token": "t"}, host="shop.test") == 404


@pytest.mark.parametrize("attempt", ["", "x", "____", "c3RhdGU9b3RoZXI="])  # the last: state=other
@pytest.mark.parametrize("state", ["", "mine"])
async def test_a_providers_code_needs_the_browser_that_began(gate: Gate, attempt: str, state: str) -> None:
    query = {"code": "c", "state": state}
    assert await status(gate, "GET", "/callback", query, cookie=f"{ATTEMPT_COOKIE}={attempt}") == 401


async def test_attempts_are_limited_for_each_client(gate: Gate) -> None:
    for number in range(ATTEMPTS_AT_ONCE):
        assert await status(gate, "POST", "/login", origin=OWN, x_real_ip=f"2001:db8::{number}") == 503
    for address, expected in (("2001:db8::ffff", 429), ("2001:db8:1::1", 503), ("192.0.2.1", 503)):
        assert await status(gate, "GET", "/", cookie=f"{SESSION_COOKIE}=guess", x_real_ip=address) == expected


@given(st.text("/\\\t\n a:@.ä", max_size=6))
def test_a_login_leads_back_to_the_same_site(text: str) -> None:
    assert urlsplit(urljoin(OWN, local_path(text).replace("\\", "/"))).netloc == "console.test"


@pytest.mark.slow
@given(st.text(max_size=12))
def test_other_cookies_do_not_hide_ours(other: str) -> None:
    headers = MultiMap({"cookie": f"\xa0{SESSION_COOKIE}=theirs; {other}; {SESSION_COOKIE}=ours"})
    assert cookie_of(Request("GET", "/", headers=headers), SESSION_COOKIE) == "ours"
