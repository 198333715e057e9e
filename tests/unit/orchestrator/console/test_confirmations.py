"""Each confirmation does what it showed, once. The API and the controllers are real, and each site is one console."""

import asyncio
import re
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

import pytest
from swarm.http.messages import Request, sent
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect, Forecast, ForecastResponse

from orchestrator import console
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.changes import nodes, services
from orchestrator.console.changes.confirmation import CHANGES, SHOWN
from orchestrator.console.pages.overview import cells
from orchestrator.console.reading import CurveReader, Managers, read_cluster, read_node
from orchestrator.console.site import UserSite
from orchestrator.console.usage import Usage
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.stacks.states import is_finished
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.confirmations import answer, ask, confirm, fields_of, get, text
from tests.support.console.changes import (
    ANN,
    CANARY,
    CASES,
    STALE,
    UPDATE,
    WEB,
    content_of_key,
    image,
    prepare,
    run,
    sites,
)
from tests.support.console.pages import words_in
from tests.support.snapshots.volumes import holder, service, task
from tests.support.waiting import eventually

__all__ = ["sites", "swarm"]
pytestmark = pytest.mark.slow


def changes(swarm: Swarm) -> list[str]:
    return swarm.run("audit -f type=change --format {{.Action}}|{{.Name}}|{{.Details}}").splitlines()


def test_no_other_form_changes_anything() -> None:
    """A new form must use `parts.form`, and get a row in CHANGES and in CASES."""
    root = Path(console.__file__).parent
    posting = {
        str(file.relative_to(root))
        for file in root.rglob("*.*")
        if file.suffix in (".py", ".js")
        and "xterm" not in file.parts
        and re.search(r"""['"]post['"]""", file.read_text(), re.IGNORECASE)
    }
    logins = {"layout.py", "access/gate.py", "access/login_pages.py", "access/webhooks.py"}
    assert posting - logins == {"answers.py", "pages/change.py"}
    assert CASES.keys() == CHANGES.keys()


@pytest.mark.parametrize("change", CHANGES)
async def test_a_change_is_made_only_after_its_confirmation_and_only_once(
    swarm: Swarm, sites: tuple[UserSite, UserSite], change: str
) -> None:
    (site, other), (of, _, form) = sites, prepare(swarm, change)
    before = changes(swarm)
    question = await ask(site, change, of, **form or {})
    for unbound in ({"change": change, "of": of, **(form or {})}, {**fields_of(question), SHOWN: ""}):
        await site.handle(Request("POST", "change", body=sent(urlencode(unbound).encode())), "change")
    assert changes(swarm) == before

    clicks = await asyncio.gather(*(answer(site, question, content="new") for _ in "12"))
    assert clicks[0] == clicks[1] and clicks[0].status[:3] in ("200", "303") and STALE not in text(clicks[0])
    eventually(lambda: all(map(is_finished, swarm.api.snapshot.releases)))
    made = changes(swarm)
    assert made != before
    assert (await answer(site, question, content="new")).status == clicks[0].status
    assert (await answer(other, question, content="new")).status[:3] in ("200", "303")
    assert changes(swarm) == made


@pytest.mark.parametrize("change", ["rollback", "restart", "release", "rotate"])
async def test_two_consoles_that_get_a_confirmation_together_make_one_change(
    swarm: Swarm, sites: tuple[UserSite, UserSite], change: str
) -> None:
    of, _, form = prepare(swarm, change)
    before, question = changes(swarm), await ask(sites[0], change, of, **form or {})
    await asyncio.gather(*(answer(site, question, content="new") for site in sites))
    snapshot = swarm.api.snapshot
    if change == "release":
        assert len(snapshot.releases) == 3
    else:
        (web,) = snapshot.services
        assert len(web.edits) == (3 if change == "rollback" else 1), changes(swarm)[len(before) :]


async def test_a_stale_rollback_does_nothing_and_says_what_has_changed(
    swarm: Swarm, sites: tuple[UserSite, UserSite]
) -> None:
    site, _ = sites
    prepare(swarm, "rollback")
    question = await ask(site, "rollback", "web")
    assert "Roll back web to revision 2?" in question and not re.search("sha256:[0-9a-f]{13}", question)
    swarm.run("service rollback -q web")
    for page in (await answer(site, question), await get(site, f"change?{urlencode(fields_of(question))}")):
        assert "Image of service web: v3 → v2" in text(page) and "Confirm<" not in text(page)
    assert image(swarm) == "v2"

    assert "Roll back web to revision 1?" in await ask(site, "rollback", "web"), "it skips what was rolled back"
    await confirm(site, "rollback", "web")
    assert image(swarm) == "v1" and "Roll back…" not in text(await get(site, "service?name=web"))


@pytest.mark.parametrize("change", ["release", "remove-stack"])
async def test_a_change_of_a_stack_does_not_undo_a_colleagues_change_of_its_service(
    swarm: Swarm, sites: tuple[UserSite, UserSite], change: str
) -> None:
    site, _ = sites
    run(swarm, COMPOSE, SECOND)
    question = await ask(site, change, "s", number="1")
    swarm.run("service update -q --env-add FIX=1 s_worker")
    before, page = changes(swarm), text(await answer(site, question))
    assert STALE in page and "for s_worker by" in page and changes(swarm) == before


async def test_a_reload_does_not_remove_a_stack_that_was_deployed_again(
    swarm: Swarm, sites: tuple[UserSite, UserSite]
) -> None:
    site, other = sites
    swarm.deploy(COMPOSE)
    question = await ask(site, "remove-stack", "s")
    assert "Stack s was removed" in text(await answer(site, question))
    swarm.deploy(COMPOSE)
    assert "nothing was done again" in text(await answer(site, question))
    assert STALE in text(await answer(other, question))
    assert [service.removing for service in swarm.api.snapshot.services] == [False, False]


async def test_a_repeat_does_nothing_after_a_colleague_has_undone_it(
    swarm: Swarm, sites: tuple[UserSite, UserSite]
) -> None:
    site, other = sites
    run(swarm, WEB)
    for change, form, undo in (("scale", {"replicas": "3"}, "scale -q web=1"), ("stop", {}, "start -q web")):
        question = await ask(site, change, "web", **form)
        await answer(site, question)
        swarm.run(f"service {undo}")
        await answer(other, question)
        (web,) = swarm.api.snapshot.services
        assert (web.spec.mode.replicated.replicas, web.stopped) == (1, False)


async def test_a_drain_has_the_warnings_of_its_dry_run(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    site, _ = sites
    earlier = await ask(site, "drain", "host1")
    run(swarm, WEB)
    warning = "service web would keep serving"
    assert warning in swarm.run("node drain --dry-run host1") and warning in await ask(site, "drain", "host1")
    assert "It would now say: service web would be affected" in text(await answer(site, earlier))
    assert "Drain" not in swarm.run("node ls")
    await confirm(site, "drain", "host1")
    assert "Drain" in swarm.run("node ls")


@pytest.mark.parametrize(
    ("later", "is_stale"),
    [
        ({"seconds": 40, "data_since": {"seconds": 9000}, "reason": "it keeps 2 of 5 tasks"}, False),
        ({"outcome": "needs-person"}, True),
        ({"name": "blog"}, True),
    ],
)
@pytest.mark.parametrize("outcome", ["returns", "loses-data"])
async def test_a_drain_is_bound_to_its_outcomes_and_not_to_their_figures(
    sites: tuple[UserSite, UserSite], monkeypatch: pytest.MonkeyPatch, outcome: str, later: dict, is_stale: bool
) -> None:
    effect = {"type": "service", "name": "web", "outcome": outcome, "reason": "it keeps 1 of 5 tasks", "seconds": 30}

    def forecast(*_):
        blog = [] if effect["name"] == "blog" else [Effect(type="service", name="blog", outcome="unaffected")]
        return ForecastResponse(forecasts=[Forecast(keeps_quorum=True, effects=[effect, *blog])])

    monkeypatch.setattr(nodes, "get_forecast", forecast)
    question = await ask(sites[0], "drain", "host1")
    assert "Unaffected: blog" in question
    effect.update(later)
    assert (STALE in text(await answer(sites[0], question))) == is_stale


async def test_a_drain_moves_no_volume_that_it_did_not_show(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    site, _ = sites
    swarm.served.commit([Create(holder("ann"))])
    question = await ask(site, "drain", "w1")
    assert "Would move from w1: ann" in question and "interrupts" not in question
    node = copy_of(swarm.api.snapshot.nodes["n1"])
    node.description.CopyFrom(holder("ann", "data").description)
    revision = types.ServiceRevision(id="db-1", service_id="db", number=1, spec=service().spec)
    swarm.served.commit([Update(node), Create(service()), Create(revision), Create(task(1, "n1"))])
    assert "It would now say: volume data moves from w1" in text(await answer(site, question))
    assert "Drain" not in swarm.run("node ls")
    for said in (await ask(site, "drain", "w1"), swarm.run("node drain --dry-run w1")):
        assert "Moving a volume interrupts its service" in said and "This affects db" in said
        assert "service db would return by itself" in said
    swarm.run("service stop --detach db")
    question = await ask(site, "drain", "w1")
    for said in (question, swarm.run("node drain --dry-run w1")):
        assert "Would move from w1: ann, data" in said and "interrupts" not in said
    swarm.run("service start --detach db")
    assert "It would now say: moving the volume data interrupts db" in text(await answer(site, question))


async def test_a_rollback_of_a_stack_names_its_steps(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    run(
        swarm,
        COMPOSE,
        SECOND.replace("services:", "services:\n  extra: {image: x, deploy: {update_config: {monitor: 1ms}}}"),
    )
    question = await ask(sites[0], "release", "s", number="1")
    assert all(
        f"<li>{each}</li>" in question for each in ("Removes s_extra", "Updates s_worker", "Updates config s_site")
    )
    assert "s_web" not in words_in(question)


@pytest.mark.parametrize(("change", "is_same_address"), [("scale", True), ("scale", False), ("renew", True)])
async def test_a_second_tab_learns_that_it_did_nothing(
    swarm: Swarm, sites: tuple[UserSite, UserSite], change: str, is_same_address: bool
) -> None:
    (site, _), (of, _, form) = sites, prepare(swarm, change)
    first = await ask(site, change, of, **form or {})
    if is_same_address:
        second = text(await get(site, f"change?{urlencode(fields_of(first))}"))
    else:
        second = await ask(site, change, of, **form or {})
    assert (await answer(site, first)).status == "303 See Other"
    assert STALE in text(await answer(site, second))


async def test_an_invitation_warns_if_the_name_exists(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    warning = "exists already, so this gives access to that account"
    assert warning not in await ask(sites[0], "invite", "ann", right="@admin") + swarm.run(ANN)
    assert warning in await ask(sites[0], "invite", "ann", right="@admin") and warning in swarm.run(ANN)
    assert warning not in await ask(sites[0], "invite", "ann") + swarm.run(ANN.replace(" --admin", ""))


async def test_a_file_gives_a_secret_its_exact_bytes(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    site, content = sites[0], b"a\r\nb\0\xff\r"
    question = await ask(site, "rotate", "key", file="c0ffee")
    assert "c0ffee" not in question
    assert "arrived damaged" in text(await answer(site, question, file="xy"))
    await answer(site, question, file=content.hex())
    assert content_of_key(swarm) == content


@pytest.mark.parametrize("content", [b"x" * 200_000, b"\0", b"\xff"], ids=["long", "nul", "binary"])
async def test_a_variable_gets_no_secret_that_a_process_cannot_receive(
    swarm: Swarm, sites: tuple[UserSite, UserSite], content: bytes
) -> None:
    refusal = "cannot be the variable KEY"
    run(swarm, WEB.replace("--secret key", "--env KEY=secret://key"))
    assert refusal in text(await answer(sites[0], await ask(sites[0], "rotate", "key"), file=content.hex()))
    (file := swarm.file.with_name("content")).write_bytes(content)
    assert refusal in swarm.run(f"secret rotate key {file}", 2)
    assert content_of_key(swarm) == b"old"

    swarm.run(f"secret create other {file}")
    assert refusal in swarm.run("service update -q --env-add KEY=secret://other web", 2)
    assert refusal in swarm.run("service create -q --env KEY=secret://other v1", 2)
    swarm.run("service update -q --secret-add other web")

    stack = "services: {app: {image: x, %s, deploy: {update_config: {monitor: 1ms}}}}\nsecrets: {pw: {%s}}\n"
    variable = "environment: [KEY=secret://pw]"
    code = 10 if len(content) > 1 else 2  # the check before a deployment knows only the size
    assert refusal in swarm.deploy(stack % (variable, "file: content"), code=code)
    swarm.deploy(stack % (variable, "content: good"))
    assert refusal in swarm.deploy(stack % (variable, "file: content"), code=2)
    swarm.deploy(stack % ("secrets: [pw]", "file: content"))


async def test_a_rotation_says_that_a_stopped_service_stays_so(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    run(swarm, WEB, "service stop -q web")
    assert "Leaves web stopped" in await ask(sites[0], "rotate", "key")
    assert "web is stopped, and gets the new content" in await confirm(sites[0], "rotate", "key", "new")
    assert "would replace no task" in swarm.run("secret rotate --dry-run key")
    assert "stopped" in swarm.run(f"secret rotate key {swarm.file}")


@pytest.mark.parametrize("use", ["--secret key", "--env KEY=secret://key"])
async def test_a_rollback_names_the_old_secret(swarm: Swarm, sites: tuple[UserSite, UserSite], use: str) -> None:
    run(swarm, WEB.replace("--secret key", use))
    swarm.file.write_text("new")
    swarm.run(f"secret rotate -q key {swarm.file}")
    ids = [each.id[:12] for each in swarm.api.snapshot.table(kinds.SECRET)]
    for said in (words_in(await ask(sites[0], "rollback", "web")), swarm.run("service rollback --dry-run web")):
        assert "gives web the old content of secret key (version 1)" in said
        assert "--env" in use or ("key (other content)" in said and not any(f"({each})" in said for each in ids))


def test_a_drained_node_shows_the_tasks_that_are_still_stopping(swarm: Swarm) -> None:
    node = copy_of(swarm.api.snapshot.nodes["m1"])
    node.spec.availability, node.status.state = types.AVAILABILITY_DRAIN, types.NODE_STATE_READY
    task = types.Task(id="t1", service_id="s1", service_name="worker", slot=1, node_id="m1")
    task.desired_state, task.status.state = types.TASK_STATE_SHUTDOWN, types.TASK_STATE_RUNNING
    swarm.served.commit([Update(node), Create(task)])
    with closing(Session(Target(host=swarm.served.host).find())) as client:
        managers = Managers.of(client)
        pages = read_node(managers, "m1", Usage()), read_cluster(managers, CurveReader(), Usage(), 0.0)
    assert all("worker.1: stopping" in str(cells(each.tasks, labelled=True, has_leader=True)) for each in pages)


async def test_a_rotation_says_that_it_ends_a_canary(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    run(swarm, WEB, CANARY)
    for said in (await ask(sites[0], "rotate", "key"), swarm.run("secret update --dry-run key")):
        assert "this update ends the canary" in said
    assert swarm.api.snapshot.services.by_name("web").HasField("canary")


async def test_a_question_is_asked_although_the_service_changes_before_its_dry_run(
    swarm: Swarm, sites: tuple[UserSite, UserSite], monkeypatch: pytest.MonkeyPatch
) -> None:
    run(swarm, WEB, UPDATE)
    roll_back, versions = services.roll_back, []

    def overtaken_once(*arguments, version: int, **options):
        versions.append(version)
        return roll_back(*arguments, version=version - 1 if len(versions) == 1 else version, **options)

    monkeypatch.setattr(services, "roll_back", overtaken_once)
    assert "Roll back web to revision 1?" in await ask(sites[0], "rollback", "web")


async def test_secrets_name_the_services_with_older_content(swarm: Swarm, sites: tuple[UserSite, UserSite]) -> None:
    site, _ = sites
    run(swarm, WEB)
    await confirm(site, "rotate", "key", "new")
    assert "Older content" not in text(await get(site, "secrets"))
    await confirm(site, "rollback", "web")
    assert "Older content is still in web" in text(await get(site, "secrets"))


async def test_a_rollback_of_a_stack_counts_as_the_last_change_of_its_files(
    swarm: Swarm, sites: tuple[UserSite, UserSite]
) -> None:
    run(swarm, COMPOSE, SECOND)
    swarm.api.clock.advance(120)
    swarm.run("stack rollback -q s")
    assert "s_site 3 just now" in words_in(text(await get(sites[0], "configs")))
