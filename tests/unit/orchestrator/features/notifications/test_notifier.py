"""The receiver hears once of each problem, and once that it is over."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import pytest_asyncio
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusRequest, NotifyRequest
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.store.hidden import without_hidden_fields
from orchestrator.features.notifications.notifier import LEADERLESS_DELAY, Notifier
from orchestrator.features.notifications.settling import DEBOUNCE_DELAY
from tests.support.managers.api import CONTEXT, Api
from tests.support.snapshots.findings import service
from tests.support.waiting import idle

URL = "https://chat.example/hooks/secret"


@pytest_asyncio.fixture
async def api() -> Api:
    """One manager that is ready and notifies URL."""
    made = await Api().start()
    await set_state(made, types.NODE_STATE_READY)
    answer = await made.overview.Notify(NotifyRequest(url=URL), CONTEXT)
    assert answer.receiver == "https://chat.example/…"
    ((url, _),) = made.sent
    assert url == URL
    made.sent.clear()
    return made


async def set_state(api: Api, state: types.NodeState.ValueType) -> None:
    node = copy_of(api.snapshot.nodes["m1"])
    node.status.CopyFrom(types.NodeStatus(state=state))
    await api.transactions.commit([Update(node)])


async def run_for(api: Api, seconds: float, work: Callable[[], Awaitable[None]] | None = None) -> list[dict[str, Any]]:
    """What was sent meanwhile."""
    before, until = len(api.sent), api.clock.now + seconds
    running = asyncio.ensure_future((work or api.notifier.run)())
    while api.clock.now < until and not running.done():  # noqa: ASYNC110 – the notifier moves the clock
        await asyncio.sleep(0)
    assert running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    return [json.loads(body) for _, body in api.sent[before:]]


async def test_a_problem_is_notified_once_and_again_when_it_is_resolved(api: Api) -> None:
    assert await run_for(api, 200) == []
    await set_state(api, types.NODE_STATE_DOWN)
    (message,) = await run_for(api, 500)
    assert message["text"] == (
        "Swarm default: 🟠 node host1 is down → start swarmd there. If the host is lost: "
        "swarmctl node replace host1 HOST; or: swarmctl node rm --force host1"
    )
    (found,) = message["appeared"]
    assert (found["type"], found["name"], found["kind"], found["severity"]) == ("node", "host1", "down", "warning")

    api.notifier = another_leader(api)
    assert await run_for(api, 500) == []
    await set_state(api, types.NODE_STATE_READY)
    (message,) = await run_for(api, 500)
    assert message["text"] == "Swarm default: 🟢 resolved: node host1 is down"
    assert [each["kind"] for each in message["cleared"]] == ["down"]


async def test_a_restored_swarm_does_not_notify_the_receiver_of_the_original(api: Api) -> None:
    cluster = copy_of(require_cluster(api.snapshot))
    cluster.spec.labels["swarm.restored"] = "true"
    await api.transactions.commit([Update(cluster)])
    await set_state(api, types.NODE_STATE_DOWN)
    assert await run_for(api, 500) == []


def another_leader(api: Api) -> Notifier:
    """It knows only what is in the store."""
    before = api.notifier
    return Notifier(
        api.store,
        api.transactions,
        api.log,
        api.observer,
        clock=api.clock,
        rng=before.rng,
        post=before.post,
        pause=before.pause,
    )


async def test_a_brief_problem_sends_no_notification(api: Api) -> None:
    for _ in range(5):
        await set_state(api, types.NODE_STATE_DOWN)
        assert await run_for(api, DEBOUNCE_DELAY / 2) == []
        await set_state(api, types.NODE_STATE_READY)
        assert await run_for(api, DEBOUNCE_DELAY / 2) == []


async def test_status_says_that_the_receiver_takes_nothing_and_the_message_arrives_later(api: Api) -> None:
    cluster = copy_of(api.snapshot.cluster)
    cluster.notifications.url = "https://chat.example/broken"
    await api.transactions.commit([Update(cluster)])
    await set_state(api, types.NODE_STATE_DOWN)
    assert await run_for(api, 100) == []
    answer = await api.overview.GetStatus(GetStatusRequest(), CONTEXT)
    (found,) = [each for each in answer.findings if each.kind == "notifications"]
    assert "https://chat.example/… refused the message" in found.problem and "broken" not in str(answer)
    cluster = copy_of(api.snapshot.cluster)
    cluster.notifications.url = URL
    await api.transactions.commit([Update(cluster)])
    assert len(await run_for(api, 500)) == 1
    answer = await api.overview.GetStatus(GetStatusRequest(), CONTEXT)
    assert not [each for each in answer.findings if each.kind == "notifications"]


async def test_a_receiver_that_takes_no_test_is_not_kept(api: Api) -> None:
    with pytest.raises(FailedPrecondition, match="HTTP 500"):
        await api.overview.Notify(NotifyRequest(url="https://other.example/broken"), CONTEXT)
    with pytest.raises(InvalidArgument):
        await api.overview.Notify(NotifyRequest(url="ftp://other.example/"), CONTEXT)
    assert (await api.overview.Notify(NotifyRequest(), CONTEXT)).receiver == "https://chat.example/…"
    await api.overview.Notify(NotifyRequest(off=True), CONTEXT)
    with pytest.raises(FailedPrecondition, match="swarm notify URL"):
        await api.overview.Notify(NotifyRequest(), CONTEXT)
    await set_state(api, types.NODE_STATE_DOWN)
    before, running = len(api.sent), asyncio.create_task(api.notifier.run())
    await idle()  # without a receiver, the notifier rests
    assert not running.done() and len(api.sent) == before
    await cancel_and_wait(running)


async def test_no_answer_shows_the_url_and_changes_of_the_swarm_keep_it(api: Api) -> None:
    read = (await api.service.GetCluster(control.GetClusterRequest(), CONTEXT)).cluster
    assert "secret" not in str(read)
    await api.service.UpdateCluster(control.UpdateClusterRequest(spec=read.spec, version=read.meta.version), CONTEXT)
    assert api.snapshot.cluster is not None and api.snapshot.cluster.notifications.url == URL


async def add_team(api: Api, name: str, url: str) -> None:
    """It has a service that is down."""
    broken = service(f"{name}-db")
    broken.spec.ports.add(target_port=80)
    team = Team(id=name, spec=TeamSpec(name=name), notifications=types.Notifications(url=url))
    await api.transactions.commit([Create(team), Create(broken)])


async def test_a_team_hears_only_of_its_own_problems_whatever_other_receivers_do(api: Api) -> None:
    await add_team(api, "blog", "https://blog.example/broken")
    await add_team(api, "shop", "")
    await api.overview.Notify(NotifyRequest(url="https://shop.example/secret", team="shop"), CONTEXT)
    api.sent.clear()
    await run_for(api, 500)
    heard = [(url, [each["team"] for each in json.loads(body)["appeared"]]) for url, body in sorted(api.sent)]
    assert heard == [(URL, ["blog", "shop"]), ("https://shop.example/secret", ["shop"])]
    findings = (await api.overview.GetStatus(GetStatusRequest(), CONTEXT)).findings
    assert [(each.type, each.name) for each in findings if each.kind == "notifications"] == [("team", "blog")]
    assert "secret" not in str(without_hidden_fields(api.snapshot.teams["shop"]))

    api.notifier = another_leader(api)
    assert await run_for(api, 200) == []
    await api.overview.Notify(NotifyRequest(off=True, team="shop"), CONTEXT)
    assert not api.snapshot.teams["shop"].HasField("notifications") and api.snapshot.cluster.notifications.url == URL


async def test_a_webhook_needs_its_team(api: Api) -> None:
    with pytest.raises(NotFound):
        await api.overview.Notify(NotifyRequest(url=URL, team="shop"), CONTEXT)
    assert not api.sent


async def test_a_swarm_without_a_leader_says_so_once(api: Api) -> None:
    async def watch() -> None:
        await api.notifier.report_leader_loss_and_return("m1")

    assert await run_for(api, 500, watch) == []
    api.log.lose_leadership()
    assert await run_for(api, LEADERLESS_DELAY / 2, watch) == []
    (message,) = await run_for(api, 500, watch)
    assert "the managers have no leader" in message["text"]


async def test_messages_have_the_form_of_their_receiver(api: Api) -> None:
    await api.overview.Notify(NotifyRequest(url="https://discord.com/api/webhooks/1/a"), CONTEXT)  # `api` sends nothing
    await set_state(api, types.NODE_STATE_DOWN)
    await run_for(api, 500)
    assert [list(json.loads(body)) for _, body in api.sent] == [["content"], ["content"]]
