"""The logs of removed and failed tasks, from the command line through the API to an agent with a fake runtime."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2_grpc import add_NodeAgentServicer_to_server

from agent.host.layout import ContainerOwner
from agent.runtime.masks import Masks
from agent.services.logs import NodeAgentService
from orchestrator.cli import main
from orchestrator.cli.progress import last_lines
from orchestrator.console.pages.logs import log_lines
from orchestrator.core.store import Create, Remove, SetTaskStatus, kinds
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.managers.api import ServedApi, web
from tests.support.waiting import until

OLD, NEW = "o" * 25, "n" * 25
SINCE = "2001-01-01T00:00:00Z"


def add_node(api: ServedApi, number: int, state: types.NodeState.ValueType) -> None:
    description = types.NodeDescription(hostname=f"w{number}", feature_level=SUPPORTED)
    status = types.NodeStatus(state=state)
    api.commit([Create(types.Node(id=f"w{number}", number=number + 1, description=description, status=status))])


@pytest.fixture
def api(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[ServedApi]:
    """The service `web` has the task NEW. The managers have removed the task OLD. A parameter has the secrets of both."""
    host, old, new = FakeHost(tmp_path / "state"), make_task(OLD), make_task(NEW)
    engine, revision = host.engine(), make_revision(types.ContainerSpec(image="web"))
    tasks = host.supervisor(engine)
    host.clock.advance(1e9)  # beyond the lines

    async def serve(node_id: str, service: NodeAgentService) -> RpcServer:
        server = RpcServer()
        add_NodeAgentServicer_to_server(service, server.server)
        server.listen_unix(tmp_path / f"{node_id}.sock")
        await server.start()
        return server

    async def start() -> list[RpcServer]:
        await tasks.prepare_recovery()
        tasks.apply(mirror_of(revision, old, new))
        for day, id_, text in ((2, OLD, "old"), (3, NEW, "\033[31mnew")):
            await host.sink.until(id_, types.TASK_STATE_RUNNING)
            log = engine.backends.directories.log(id_, ContainerOwner.TASK)
            log.parent.mkdir(parents=True, exist_ok=True)
            log.write_text(f"2001-01-0{day}T00:00:00Z stdout F {text}\n")
            (secrets := engine.backends.directories.files / id_).mkdir(parents=True, exist_ok=True)
            Masks.of(getattr(request, "param", ())).save(secrets)
        tasks.apply(mirror_of(revision, new, index=2))
        await until(lambda: OLD not in tasks.workers)
        without_logs = FakeHost(tmp_path / "manager").engine()
        return [await serve("w1", NodeAgentService(engine)), await serve("m1", NodeAgentService(without_logs))]

    with ServedApi(tmp_path / "control.sock", lambda node: open_local(tmp_path / f"{node.id}.sock")) as served:
        servers = served.run(start())
        add_node(served, 1, types.NODE_STATE_READY)
        stored = make_task(NEW)
        stored.node_id, stored.status.state = "w1", types.TASK_STATE_RUNNING
        served.commit([Create(types.Service(id="s1", spec=web())), Create(stored)])
        yield served
        for server in servers:
            served.run(server.stop(0))
        served.run(tasks.close())


def logs(api: ServedApi, capsys: pytest.CaptureFixture[str], *words: str) -> tuple[int, list[str], str]:
    code = main.run(["--host", api.host, "service", "logs", "--raw", *words])
    out, err = capsys.readouterr()
    return code, out.replace("\033[31m", "").split(), err


def test_all_and_a_time_range_include_removed_tasks(api: ServedApi, capsys: pytest.CaptureFixture[str]) -> None:
    assert logs(api, capsys, "web")[:2] == (0, ["new"])
    for flags in (["--all"], ["--since", SINCE], ["--until", "1s"]):
        assert logs(api, capsys, *flags, "web")[:2] == (0, ["old", "new"])
    assert logs(api, capsys, "--since", "2001-01-02T12:00:00Z", "web")[:2] == (0, ["new"])
    assert logs(api, capsys, "--all", "--follow", OLD[:12])[:2] == (0, ["old"])


def test_a_search_reaches_the_node(api: ServedApi, capsys: pytest.CaptureFixture[str]) -> None:
    assert logs(api, capsys, "--all", "--grep", "^o", "--tail", "1", "web") == (0, ["old"], "")


def test_the_dashboard_reads_the_archive_on_request(api: ServedApi) -> None:
    for last, first in (("", "new</span>"), ("all", "old</span>")):
        with closing(log_lines(api.session, {"of": "web", "last": last}, 0, 0.0)) as lines:
            assert first in str(next(lines))


def test_a_removed_service_is_found_until_its_name_is_reused(
    api: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    api.commit([Remove(kinds.TASK, NEW), Remove(kinds.SERVICE, "s1")])
    assert logs(api, capsys, "--all", "web")[:2] == (0, ["old", "new"])
    for words in (["web"], ["--all", "wob"], ["--all", OLD[:2]]):
        code, _, err = logs(api, capsys, *words)
        assert code and "there is no service and no task" in err
    api.commit([Create(types.Service(id="s2", spec=web()))])
    assert logs(api, capsys, "--all", "web")[:2] == (0, [])


def test_a_lost_node_that_may_have_logs_is_only_noted(api: ServedApi, capsys: pytest.CaptureFixture[str]) -> None:
    add_node(api, 2, types.NODE_STATE_DOWN)
    earlier = make_task("earlier")
    earlier.node_id, earlier.status.state, earlier.status.at.seconds = "w2", types.TASK_STATE_FAILED, 1
    api.commit([Create(earlier)])
    code, lines, err = logs(api, capsys, "--since", SINCE, "web")
    assert (code, lines) == (0, ["old", "new"]) and "may be missing" in err and "w2" in err


def test_the_last_lines_are_those_of_a_task_that_failed_since(
    api: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    managers, index = api.session.control(), api.api.snapshot.tasks[NEW].meta.created_index
    expected = f"Last lines of web.1 on w1:\n  | new\nWhole log: swarmctl service logs --all {NEW[:12]}\n"

    def shown(since: int) -> str:
        last_lines.of_failure(managers, "web", since)
        return capsys.readouterr().err

    assert shown(index) == ""
    api.commit([SetTaskStatus(NEW, types.TaskStatus(state=types.TASK_STATE_FAILED))])
    assert (shown(index), shown(index + 1)) == (expected, "")
    api.commit([Remove(kinds.TASK, NEW), Remove(kinds.SERVICE, "s1")])
    assert shown(index) == expected


@pytest.mark.parametrize("api", [[b"old", b"new"]], indirect=True)
def test_the_last_lines_show_no_secret_of_a_running_or_removed_task(
    api: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    for task_id in (NEW, OLD):
        last_lines.of_task(api.session.control(), task_id)
        assert capsys.readouterr().err.splitlines()[1] == "  | ********"
    assert logs(api, capsys, "--all", "web")[:2] == (0, ["old", "new"])
