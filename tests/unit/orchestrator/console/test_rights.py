"""Each kind of user follows every link and form of the pages, against the real API."""

import re
from collections.abc import Iterator
from contextlib import closing
from html import unescape
from pathlib import Path
from urllib.parse import urlencode

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.http.messages import Request, sent
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.site import UserSite
from orchestrator.core.store import Create
from tests.support.confirmations import get, text
from tests.support.console.pages import words_in
from tests.support.managers.api import ServedApi, web
from tests.support.members import served_to_members

pytestmark = pytest.mark.slow
DEPLOYS = {"scale", "image", "restart", "stop", "remove", "remove-stack", "rotate"}


@pytest.fixture
def site(user: str, tmp_path: Path) -> Iterator[UserSite]:
    with ServedApi(tmp_path / "s") as served, served_to_members(served, tmp_path) as host:
        for team in ("shop", "blog"):
            served.commit(
                [Create(Team(id=team, spec=TeamSpec(name=team, domains=[f"{team}.test"], allowed=["volume-opt"])))]
            )
            spec = web(f"{team}_web")
            spec.labels[STACK_LABEL] = team
            spec.routes.add(domain=f"{team}.test", port=80)
            spec.task.networks.add(network=team)
            served.commit(
                [Create(types.Secret(id=f"{team}k", number=1, spec=types.FileSpec(name=f"{team}_key", data=b"x")))]
            )
            volume = spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"{team}_data", target="/data")
            volume.volume.spec.options.update(type="cifs", device="//files/data", o="username=shop,password=hunter2")
            served.call("CreateNetwork", control.CreateNetworkRequest(spec=types.NetworkSpec(name=team)))
            service = served.call("CreateService", control.CreateServiceRequest(spec=spec)).service
            task = types.Task(id=f"{team}1", service_id=service.id, revision_id=service.revision_id, slot=1)
            task.service_name, task.node_id = spec.name, "m1"
            task.desired_state = task.status.state = types.TASK_STATE_RUNNING
            served.commit([Create(task)])
        target = Target(host=host, tls=str(tmp_path / user))
        with closing(UserSite(lambda: Session(target.find(), failover_timeout=0.0))) as site:
            yield site


def links_in(html: str) -> Iterator[str]:
    yield from map(unescape, re.findall(r'<a [^>]*href="(?!https:|download)([^"#]+)', html))
    for form in re.findall(r'<form action="change">(.*?)</form>', html):
        if "<select" not in form:
            yield "change?" + urlencode(re.findall(r'name="(.*?)" value="(.*?)"', form))


@pytest.mark.parametrize(
    ("user", "changes"), [("admin", {*DEPLOYS, "drain", "renew"}), ("viewer", set()), ("ann", DEPLOYS), ("eve", set())]
)
async def test_users_are_offered_what_they_may_do(site: UserSite, user: str, changes: set[str]) -> None:
    pages, waiting = dict[str, str](), {"./"}
    while waiting:
        page = await get(site, link := waiting.pop())
        assert page.status == "200 OK", (link, text(page).partition("<main")[2])
        pages[link] = text(page)
        waiting |= set(links_in(pages[link])) - pages.keys()
    assert set(re.findall(r"change=([\w-]+)", " ".join(pages))) == changes
    assert ("terminal?of=shop1" in pages) == bool(changes)
    assert ("blog" in "".join(pages.values())) == (user in ("admin", "viewer"))
    assert ("audit" in pages) == ("users" in pages) == (user == "admin")
    assert ("hunter2" in "".join(pages.values())) == ("hunter2" in pages["settings?name=shop_web"]) == bool(changes)
    assert "replicas 2 none" in words_in(pages["team?name=shop"])
    assert 'href="team?name=shop"' in pages["service?name=shop_web"]


@pytest.mark.parametrize("user", ["eve"])
async def test_what_is_not_offered_is_refused(site: UserSite) -> None:
    for link in (
        "service?name=blog_web",
        "stack?name=blog",
        "terminal?of=blog1",
        "team?name=blog",
        "settings?name=blog_web",
        "download?of=blog_web",
        "download?stack=blog",
        "release?name=blog&number=1",
    ):
        assert (await get(site, link)).status.startswith("404")
    for link in ("audit", "users", "user?name=ann"):
        assert (await get(site, link)).status.startswith("403")
    forms = [f"change={change}&of=shop_web" for change in ("restart", "stop", "start", "remove")]
    forms += ["change=approve&of=shop&number=1"]
    forms += ["change=remove-stack&of=shop", "change=rotate&of=shop_key&content=y", "change=invite&of=x&right=@admin"]
    for form in forms:
        refused = await site.handle(Request("POST", "change", body=sent(form.encode())), "change")
        assert refused.status.startswith("403"), form
        assert (await get(site, f"change?{form}")).status.startswith("403"), "a viewer gets no button Confirm"
