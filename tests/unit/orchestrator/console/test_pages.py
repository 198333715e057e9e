"""What the pages of the dashboard say."""

import json
from contextlib import aclosing

from swarm.basics.clock import timestamp
from swarm.basics.errors import Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic, Traffic

from orchestrator.console import curve
from orchestrator.console.health import badge_of
from orchestrator.console.live import changes, page_events
from orchestrator.console.markup import Page, breakable, join, tag
from orchestrator.console.pages.node import node_page
from orchestrator.console.pages.overview import findings_page, overview
from orchestrator.console.pages.service import service_page
from orchestrator.console.reading import NamedTask, NodeDetails, ServiceDetails, without_past_runs
from orchestrator.console.rights import ADMIN, VIEWER
from tests.support.console.pages import NOW, cluster, summary, task, words_in


def point(
    minutes_ago: float, healthy: int, desired: int, revision: int = 1, failing: bool = False
) -> control.HealthPoint:
    at = timestamp(NOW - 60 * minutes_ago)
    return control.HealthPoint(at=at, healthy=healthy, desired=desired, revision=revision, failing=failing)


def test_text_of_others_is_no_markup() -> None:
    assert tag("p", "<b>", title='"&') == '<p title="&quot;&amp;">&lt;b&gt;</p>'
    assert join(tag("br"), ["<", None, tag("i", "x")]) == "<br>&lt;<i>x</i>"


def test_tasks_are_cells_in_the_columns_of_their_nodes() -> None:
    broken = task("web.2", types.TASK_STATE_FAILED, "n2", error="exit code <1>")
    page = overview(cluster(task("web.1"), broken, task("web.3", types.TASK_STATE_PENDING, "")))
    columns = page.regions()["nodes"].children
    assert list(columns) == ["n-n1", "n-n2", "n-none"]
    assert "✓ web.1" in words_in(columns["n-n1"])
    assert "✕ web.2" in words_in(columns["n-n2"])  # a sign, not only a colour
    assert 'class="bad"' in columns["n-n2"]
    assert 'title="web.2: failed – exit code &lt;1&gt;"' in columns["n-n2"]
    assert "web.3" in columns["n-none"]


def test_names_break_at_their_separators_only() -> None:
    assert breakable("shop_web.12") == "shop_<wbr>web<wbr>.12"
    assert breakable("registry.example:5000/<team>") == "registry<wbr>.example:<wbr>5000/&lt;team&gt;"


def test_a_global_service_does_not_repeat_the_id_of_the_node() -> None:
    agent = task("agent.0")
    agent = NamedTask(agent.task, control.TaskNames(task="agent.6ljz5jzr3jynzp1jhvrqdkbuo", node="n1"))
    page = overview(cluster(agent))
    assert words_in(page.regions()["nodes"].children["n-n1"]).endswith("✓ agent")
    rows = service_page(ServiceDetails(NOW, summary("agent", 1, 1), [agent])).regions()["tasks"].children
    assert "✓ agent running on n1" in words_in(rows["t-id-agent.0"])


def test_only_the_newest_run_of_a_job_shows() -> None:
    runs = [task(f"backup.{slot}", types.TASK_STATE_COMPLETE) for slot in (1, 2, 3)]
    for run, each in enumerate(runs, 1):
        each.task.run = run
    slow, other = task("backup.4"), task("web.1", types.TASK_STATE_FAILED)
    slow.task.run = 1
    assert without_past_runs([*runs, slow, other]) == [runs[2], slow, other]
    page = service_page(ServiceDetails(NOW, summary("backup", 1, 0), [*runs, slow]))
    assert list(page.regions()["tasks"].children) == ["t-id-backup.3", "t-id-backup.4"]
    assert set(page.regions()["ended"].children) == {"t-id-backup.1", "t-id-backup.2"}


def test_viewers_see_why_there_are_no_buttons() -> None:
    for rights, may_change in ((ADMIN, True), (VIEWER, False)):
        service = service_page(ServiceDetails(NOW, summary("web", 1, 1), rights=rights)).html()
        node = node_page(NodeDetails(types.Node(id="n1"), rights=rights)).html()
        for page in (service, node):
            assert ("<form" in page) is may_change
            assert ("viewer" in words_in(page)) is not may_change
        assert "logs?of=web" in service


def test_a_crowded_swarm_shows_only_signs() -> None:
    page = overview(cluster(*(task(f"web.{slot}") for slot in range(1, 100))))
    column = page.regions()["nodes"].children["n-n1"]
    assert "web.7" not in words_in(column)
    assert 'aria-label="web.7: running"' in column


def test_the_headline_counts_the_problems() -> None:
    finding = Finding(type="service", name="web", problem="keeps failing", advice="swarmctl service logs web")
    ill = words_in(overview(cluster(findings=[finding])).html())
    assert "1 problem" in ill and "service web keeps failing logs swarmctl service logs web" in ill
    assert "The swarm is healthy" in words_in(overview(cluster()).html())
    assert "Forecast: without m1, web" in words_in(overview(cluster(forecast="without m1, web")).html())
    unknown = cluster(findings=None)
    assert "The leader does not report" in words_in(overview(unknown).html())
    unknown.info.leader_id = ""
    assert "no leader" in words_in(overview(unknown).html())


def test_every_finding_can_be_read() -> None:
    findings = [Finding(type="node", name=f"w{number}", problem="is down") for number in range(9)]
    front = overview(cluster(findings=findings)).html()
    assert "node w8" not in words_in(front) and 'href="findings">Show all 9' in front
    assert "node w8 is down" in words_in(findings_page(findings).html())
    assert "No problems" in words_in(findings_page([]).html())


def test_a_service_says_what_is_wrong_with_it() -> None:
    paused, done, starting = summary("paused", 2, 2), summary("done", 1, 0), summary("starting", 2, 1)
    paused.service.update_status.state = types.UPDATE_STATE_PAUSED
    paused.service.update_status.message = "update paused: 1 failed"
    done.completed = 1
    findings = [
        Finding(type="service", name="failing", severity="critical", problem="keeps failing: exit code 3"),
        Finding(type="service", name="failing", severity="warning", problem="runs its previous version"),
        Finding(type="service", name="paused", severity="warning", problem="has stopped changing"),
        Finding(type="service", name="starting", severity="note", note=True, problem="is starting"),
        Finding(type="volume", name="done", severity="warning", problem="has no backup"),
    ]
    page = overview(cluster(services=[paused, done, starting, summary("failing", 1, 1)], findings=findings))
    rows = {id_: words_in(html) for id_, html in page.regions()["services"].children.items()}
    assert rows == {
        "s-paused": "! paused 2/2 needs attention 15 minutes ago now update paused has stopped changing · logs",
        "s-done": "■ done 1 completed completed",
        "s-starting": "… starting 1/2 starting",
        "s-failing": "✕ failing 1/1 failing 15 minutes ago now keeps failing: exit code 3 · logs",
    }
    assert "Health unknown" in service_page(ServiceDetails(NOW, summary("web", 1, 1), findings=None)).html()


def test_services_can_be_searched() -> None:
    page = overview(cluster(services=[summary("web", 2, 2), summary("db", 1, 1)]), "WE")
    assert list(page.regions()["services"].children) == ["s-web"]


def test_the_notice_of_a_running_task_is_no_error() -> None:
    running = task("web.1", message="running; the host lacks a capability")
    running.task.status.health = types.HEALTH_STATE_STARTING
    row = service_page(ServiceDetails(NOW, summary("web", 1, 1), [running])).regions()["tasks"].children["t-id-web.1"]
    assert '<p class="note">the host lacks a capability' in row


def test_each_failure_has_its_reason() -> None:
    failed = task("web.1", types.TASK_STATE_FAILED, error="exit code 7")
    failed.task.status.container.last_output = "no such table"
    page = service_page(ServiceDetails(NOW, summary("web", 1, 0, "exit code 7"), [failed]))
    row = page.regions()["tasks"].children["t-id-web.1"]
    assert "exit code 7 (last output: no such table)" in words_in(row)


def test_a_task_that_restarts_after_a_failure_does_not_look_healthy() -> None:
    starting = task("web.1", types.TASK_STATE_STARTING).task
    assert badge_of(starting).kind == "wait"
    starting.consecutive_failures = 1
    assert badge_of(starting).kind == "bad"
    assert badge_of(task("web.1").task, "the node is down").kind == "bad"


def test_only_what_changed_is_sent() -> None:
    before = overview(cluster(task("web.1"), task("web.2", node="n2")))
    assert changes(before, before) == {}
    found = changes(before, overview(cluster(task("web.1"), task("web.2", types.TASK_STATE_FAILED, "n2"))))
    assert list(found) == ["nodes"]
    assert list(found["nodes"]["changed"]) == ["n-n2"] and "order" not in found["nodes"]
    waiting = changes(before, overview(cluster(task("web.1"), task("web.2", types.TASK_STATE_PENDING, ""))))
    assert waiting["nodes"]["order"] == ["n-n1", "n-n2", "n-none"]


def test_a_curve_shows_failures_and_updates() -> None:
    points = [point(50, 3, 3), point(20, 1, 3, failing=True), point(15, 3, 3), point(5, 3, 3, revision=2)]
    span = curve.span_of([points], NOW)
    assert span == 3600
    drawn = curve.draw(points, NOW, span)
    assert "at worst 1 of 3 tasks were healthy, 20 minutes ago; 1 update" in drawn
    assert 'class="bad"' in drawn and 'class="mark"' in drawn
    starting = curve.draw([point(50, 0, 3), point(49, 3, 3)], NOW, span)
    assert "no failure in the last hour" in starting and 'class="bad"' not in starting


def test_what_happened_before_the_curve_begins_is_not_drawn() -> None:
    points = [point(900, 0, 3), point(700, 3, 3)]
    (segment,) = curve.segments(points, NOW, curve.span_of([points], NOW))
    assert (segment.begin, segment.end, segment.point.healthy) == (0.0, 1.0, 3)


async def test_a_lost_manager_is_reported_until_it_answers() -> None:
    answers: list[int | Exception] = [1, Unavailable("no manager is reachable; run `status`"), 1]

    async def state() -> object:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def page() -> Page:
        return overview(cluster())

    async with aclosing(page_events(state, page, overview(cluster()), pause=0)) as events:
        found = [json.loads((await anext(events)).removeprefix(b"data: ")) for _ in range(3)]
    assert [event["notice"] for event in found] == ["", "no manager is reachable; run “status”", ""]
    assert found[0]["regions"] == {}  # the browser has this page already


def test_routes_are_shown_with_their_requests() -> None:
    shop = summary("shop", 1, 1)
    shop.service.spec.routes.add(domain="shop.test")
    shop.service.spec.routes.add(domain="*.shop.test", path="/<b>")
    responses = Responses(classes={2: 540, 5: 60}, latency={25: 600})
    counted = {"shop": ServiceTraffic(routes={"shop.test": responses})}
    traffic = Traffic(services=counted, seconds=60, missing=['node "<i>" does not answer'])
    front = overview(cluster(services=[shop]), "", traffic).html()
    assert "shop.test, *.shop.test/&lt;b&gt; · 10/s, 0 % 4xx, 10 % 5xx, p95 ~20 ms" in words_in(front)
    page = service_page(ServiceDetails(NOW, shop), traffic).html()
    assert (
        "Route shop.test · 10/s, 0 % 4xx, 10 % 5xx, p95 ~20 ms Route *.shop.test/&lt;b&gt; · no requests"
        in words_in(page)
    )
    assert "&lt;i&gt;" in page and 'href="https://shop.test"' in page
    assert "no requests" not in service_page(ServiceDetails(NOW, shop), None).html(), "nothing is known"
    assert "Healthy" in page


def test_the_page_of_a_node_names_what_only_it_has() -> None:
    assert "Only this node has" not in node_page(NodeDetails(types.Node(id="n1"))).html()
    details = NodeDetails(types.Node(id="n1"), only_here="the volume data")
    assert "Only this node has the volume data." in node_page(details).html()


def test_a_failing_service_comes_first_with_its_time_and_its_logs() -> None:
    crashing = Finding(type="service", name="web", problem="keeps failing", severity="critical", since=timestamp(NOW))
    services = [summary("api", 1, 1), summary("db", 1, 0), summary("web", 1, 0)]
    regions = overview(cluster(services=services, findings=[crashing])).regions()
    rows = regions["services"].children
    assert list(rows) == ["s-web", "s-api", "s-db"] and "15 minutes ago now" in words_in(rows["s-web"])
    own_page = service_page(ServiceDetails(NOW, services[-1], findings=[crashing])).regions()["state"]
    for html in (regions["headline"].html(), rows["s-web"], own_page.html()):
        assert "since 14 Nov, 22:13:20" in words_in(html) and 'href="logs?of=web"' in html


def test_a_nodes_page_says_how_long_it_has_been_down() -> None:
    status = types.NodeStatus(state=types.NODE_STATE_DOWN, since=timestamp(NOW), message="no heartbeat within 3 s")
    page = node_page(NodeDetails(types.Node(id="n1", status=status)), now=NOW + 35)
    assert "Went down 30 seconds ago" in words_in(page.html())


def test_without_a_leader_the_number_of_ready_nodes_is_unknown() -> None:
    leaderless = cluster()
    leaderless.info.leader_id = ""
    assert "Nodes ready ? of 2" in words_in(overview(leaderless).html())


def test_without_a_leader_no_task_is_green() -> None:
    tasks = (task("web.1"), task("web.2", types.TASK_STATE_FAILED))
    leaderless = cluster(*tasks, services=[summary("web", 2, 1)], manager_statuses={"n1": "Unreachable"})
    leaderless.info.leader_id = ""
    regions = overview(leaderless).regions()
    columns = regions["nodes"].children
    assert "unreachable" in columns["n-n1"] and "unknown" in columns["n-n2"]
    assert "? web ?/2 health unknown" in words_in(regions["services"].html())
    of_node = node_page(NodeDetails(leaderless.nodes[0], tasks=tasks, has_leader=False))
    of_service = service_page(ServiceDetails(NOW, summary("web", 2, 1), tasks, has_leader=False))
    for html in (columns["n-n1"], of_node.regions()["tasks"].html(), of_service.regions()["tasks"].html()):
        assert "? web.1" in words_in(html) and "✕ web.2" in words_in(html) and "good" not in html


def test_the_filter_finds_names_with_all_its_words() -> None:
    found = cluster(services=[summary(name, 1, 1) for name in ("shop_web", "shop_db", "blog_web")])
    for wanted, names in (("shop ", "shop_web shop_db"), (" Shop web", "shop_web"), (" ", "shop_web shop_db blog_web")):
        assert list(overview(found, wanted).regions()["services"].children) == [f"s-{name}" for name in names.split()]


def test_a_revision_is_compared_with_the_one_that_it_replaced() -> None:
    def revision(number: int, replaced: int, image: str, *env: str) -> types.ServiceRevision:
        made = types.ServiceRevision(id=str(number), number=number, replaced_number=replaced)
        made.spec.task.container.MergeFrom(types.ContainerSpec(image=image, env=env))
        return made

    revisions = [revision(3, 1, "good", "A=1"), revision(2, 0, "bad"), revision(1, 0, "good")]
    rows = service_page(ServiceDetails(NOW, summary("web", 1, 1), revisions=revisions)).regions()["updates"].children
    assert "Env" in rows["r-3"] and "Image" not in rows["r-3"] and "compared with revision 1" in rows["r-3"]
    assert "Image" in rows["r-2"]
