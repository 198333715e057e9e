"""Stopping, removing, rotating and inviting, against the real API."""

import re
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.site import UserSite
from orchestrator.core.store import Create, Update, copy_of, kinds
from tests.support.confirmations import answer, ask, confirm, get, text
from tests.support.console.pages import words_in
from tests.support.managers.api import ServedApi, web
from tests.support.members import served_to_members

pytestmark = pytest.mark.slow


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "s") as served:
        secret = types.Secret(id="k1", number=1, spec=types.FileSpec(name="key", data=b"old"))
        served.commit([Create(secret), Create(Team(id="t1", spec=TeamSpec(name="shop")))])
        spec = web()
        spec.task.container.secrets.add(name="key")
        served.call("CreateService", control.CreateServiceRequest(spec=spec))
        yield served


@pytest.fixture
def site(served: ServedApi, tmp_path: Path) -> Iterator[UserSite]:
    with served_to_members(served, tmp_path) as host:
        target = Target(host=host, tls=str(tmp_path / "admin"))
        with closing(UserSite(lambda: Session(target.find()), now=served.api.clock.wall)) as site:
            yield site


def stored(served: ServedApi) -> types.Service:
    (service,) = served.api.snapshot.services
    return service


async def test_a_service_is_stopped_started_and_removed(site: UserSite, served: ServedApi) -> None:
    for change in ("stop", "remove"):
        assert f"{change.capitalize()} web?" in await ask(site, change, "web")
    assert not stored(served).stopped and not stored(served).removing
    await confirm(site, "stop", "web")
    assert stored(served).stopped and "Start…" in text(await get(site, "service?name=web"))
    await confirm(site, "start", "web")
    assert not stored(served).stopped
    assert "is being removed" in await confirm(site, "remove", "web") and stored(served).removing


async def test_a_rotation_updates_the_services_and_never_shows_the_content(site: UserSite, served: ServedApi) -> None:
    question = await ask(site, "rotate", "key", content="planted")
    assert "Replaces the tasks of web" in question and "planted" not in question
    assert "keeps its content" in await confirm(site, "rotate", "key", content="")
    report = await confirm(site, "rotate", "key", content="new\r\nlïnes" + "%" * 100_000)
    assert "version 2" in report and "web is being updated" in report and "lïnes" not in report
    secret = served.api.snapshot.table(kinds.SECRET).get(stored(served).spec.task.container.secrets[0].id)
    assert secret is not None and secret.spec.data.startswith("new\nlïnes%".encode())
    assert "Revision 2" in (page := words_in(text(await get(site, "service?name=web")))) and "Secret" in page


@pytest.mark.parametrize(
    ("host", "linked"),
    [
        ("console.test:8443", "console.test:8443"),
        ("127.0.0.1:8080", "console.test"),
        ("other.test:8443", "console.test"),
        ("console.test:1@other.test", "console.test"),
    ],
)
async def test_a_link_keeps_the_consoles_port(site: UserSite, served: ServedApi, host: str, linked: str) -> None:
    cluster = copy_of(served.api.snapshot.cluster)
    cluster.spec.console.domain = "console.test"
    served.commit([Update(cluster)])
    report = text(await answer(site, await ask(site, "invite", "cy", right="shop"), host))
    assert f"https://{linked}/login?" in report


async def test_a_user_is_invited_changed_and_removed(site: UserSite, served: ServedApi) -> None:
    assert "root on all hosts" in await ask(site, "invite", "cy", right="@admin")
    assert "was not found" in await ask(site, "invite", "cy", right="typo")
    assert "no name for a user" in await ask(site, "invite", "c y", right="shop")
    assert "choose the rights" in await ask(site, "invite", "cy")
    assert not len(served.api.snapshot.table(kinds.USER))
    invitation = re.search(r"swarmctl user login ([^<]+)", await confirm(site, "invite", "cy", right="shop:view"))
    assert invitation is not None
    token = invitation[1].rpartition("/")[2]
    assert [each.secret_hash for each in served.api.snapshot.table(kinds.CREDENTIAL)] == [
        sha256(token.encode()).digest()
    ]
    assert "exists with other rights" in await ask(site, "invite", "cy", right="@admin")
    assert "cy shop:view invitation -" in words_in(text(await get(site, "team?name=shop")))
    for change, form, row in (
        ("add-right", {"right": "@viewer"}, "cy viewer, shop:view invitation"),
        ("remove-right", {"right": "@viewer"}, "cy shop:view invitation"),
        ("add-right", {"right": "@admin"}, "cy admin, shop:view invitation"),
        ("remove-right", {"right": "shop"}, "cy admin invitation"),
        ("disable", {}, "cy admin disabled"),
        ("enable", {}, "cy admin invitation"),
        ("revoke", {}, "cy admin none"),
        ("invite", {"type": "token"}, "cy admin token"),
        ("remove-user", {}, "There is no user"),
    ):
        assert "Confirm" in await ask(site, change, "cy", **form)
        assert row not in words_in(text(await get(site, "users")))
        assert (await get(site, "user?name=cy")).status == "200 OK"
        await confirm(site, change, "cy", **form)
        assert row in words_in(text(await get(site, "users")))
