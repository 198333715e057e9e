"""A member's large requests cost the leader's event loop little work, and the work on a stack grows only with its size."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import get_ident
from typing import Any

import pytest
from swarm.audit.calls import acting_for, current_call
from swarm.basics.errors import InvalidArgument, PermissionDenied, ResourceExhausted
from swarm.basics.ids import id_source
from swarm.basics.names import STACK_LABEL
from swarm.rpc.large import off_loop
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.audit_pb2 import Actor
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.store import Create, Snapshot, kinds
from orchestrator.core.store.threads import LARGE, run_scan_in_thread_if_large
from orchestrator.core.teams import admission
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.contents import load_stack
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.stacks.model import CurrentObjects
from orchestrator.stacks.plan import plan
from tests.bench.stalls import (
    ENDLESS_TEMPLATE,
    LONG_LOOP,
    largest_service,
    looping_stack,
    service,
    stack,
    templated_config,
)
from tests.support.effort import at_most_lines
from tests.support.managers.api import Api, ServedApi
from tests.support.members import served_to_members

TEAMS = [Create(Team(id=name, spec=TeamSpec(name=name))) for name in ("shop", "blog")]
LARGE_SPEC = service("web", 1000)


class Member:
    """Deploys in the team `shop`."""

    def __init__(self, served: ServedApi, session: Session) -> None:
        self.served, self._session = served, session

    def call(self, method: str, request: Any) -> Any:
        return self._session.control().call(lambda stub: getattr(stub, method), request, timeout=120)

    @contextmanager
    def at_most_lines_on_loop(self, limit: int) -> Iterator[None]:
        async def on_loop(step: Any, *arguments: Any) -> None:
            step(*arguments)

        counting = ExitStack()
        self.served.run(on_loop(counting.enter_context, at_most_lines(limit)))
        try:
            yield
        finally:
            self.served.run(on_loop(counting.close))


@pytest.fixture
def ann(tmp_path: Path) -> Iterator[Member]:
    with ServedApi(tmp_path / "control.sock") as served, served_to_members(served, tmp_path) as host:
        served.commit(TEAMS)
        with closing(Session(Target(host=host, tls=str(tmp_path / "ann")).find())) as session:
            yield Member(served, session)


@pytest.mark.slow
def test_the_size_of_a_stack_is_checked_before_its_settings(ann: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    judged = []
    monkeypatch.setattr(admission, "spec_obstacles", lambda *arguments: judged.append(arguments) or ())
    with pytest.raises(ResourceExhausted, match="more than 300 KiB"):
        ann.call("DeployStack", stack("blog", 1000, 400_000))
    assert not judged


@pytest.mark.slow
def test_a_thread_refuses_the_large_stack_of_another_team(ann: Member) -> None:
    with ann.at_most_lines_on_loop(60_000), pytest.raises(PermissionDenied, match='stack "blog" belongs to no team'):
        ann.call("DeployStack", stack("blog", 1000))


@pytest.mark.slow
def test_a_thread_checks_and_releases_a_large_stack(ann: Member) -> None:
    request = stack("shop", 1000, 100_000)
    with ann.at_most_lines_on_loop(300_000):
        ann.call("DeployStack", request)
    assert len(ann.served.api.snapshot.services) == len(request.contents.services)


@pytest.mark.slow
def test_a_thread_checks_a_large_service(ann: Member) -> None:
    spec = largest_service()
    del spec.ports[:]
    with ann.at_most_lines_on_loop(300_000):
        created = ann.call("CreateService", control.CreateServiceRequest(spec=spec, no_resolve_image=True))
    assert created.service.spec.task.pre_start == spec.task.pre_start


LESS_THAN_A_LOOP = 100_000  # lines
LOOP = LONG_LOOP.encode()


def test_a_thread_checks_the_template_of_a_config(ann: Member) -> None:
    with ann.at_most_lines_on_loop(LESS_THAN_A_LOOP):
        with pytest.raises(InvalidArgument, match="too many steps"):
            ann.call("CreateObject", templated_config("shop-conf", ENDLESS_TEMPLATE))
        ann.call("CreateObject", templated_config("shop-conf", LONG_LOOP))
        [stored] = ann.served.api.snapshot.table(kinds.CONFIG)
        spec = templated_config("shop-conf", f"new {LONG_LOOP}").spec
        update = control.UpdateObjectRequest(kind="config", reference=stored.id, spec=spec, version=stored.meta.version)
        ann.call("UpdateObject", update)


def test_a_thread_checks_the_templates_of_a_small_service_at_each_change(ann: Member) -> None:
    spec = service("shop-web")
    spec.task.container.env.append(f"A={LONG_LOOP}")
    with ann.at_most_lines_on_loop(LESS_THAN_A_LOOP):
        ann.call("CreateService", control.CreateServiceRequest(spec=spec, no_resolve_image=True))
        scaled = types.ServiceSpec(mode={"replicated": {"replicas": 2}})
        ann.call("UpdateService", control.UpdateServiceRequest(reference=spec.name, spec=scaled, no_resolve_image=True))
        ann.call("CreateOneOff", control.CreateOneOffRequest(reference=spec.name))


@pytest.mark.slow
def test_a_thread_checks_the_templates_of_a_small_stack(ann: Member) -> None:
    with ann.at_most_lines_on_loop(3 * LESS_THAN_A_LOOP):
        ann.call("DeployStack", looping_stack("shop"))


def test_a_thread_checks_a_template_that_a_release_names_by_its_id(ann: Member) -> None:
    staged = ann.call("StageReleaseFile", control.StageReleaseFileRequest(stack="shop", data=LOOP))
    spec = types.FileSpec(name="shop_conf", labels={STACK_LABEL: "shop"}, template_driver="golang")
    request = control.DeployStackRequest(name="shop", contents={"configs": [{"spec": spec, "file_id": staged.file_id}]})
    with ann.at_most_lines_on_loop(LESS_THAN_A_LOOP):
        ann.call("DeployStack", request)
    assert [each.spec.data for each in ann.served.api.snapshot.table(kinds.CONFIG)] == [LOOP]


@pytest.mark.parametrize(
    "off_the_loop", [off_loop, lambda work: run_scan_in_thread_if_large(Snapshot(), lambda _: work(), about=LARGE_SPEC)]
)
async def test_a_thread_works_for_the_same_caller(off_the_loop: Any) -> None:
    """Without a caller, it would not have the limits of a member."""
    with acting_for(Actor(user="ann")):
        assert await off_the_loop(current_call) is current_call()


def test_a_thread_decides_the_round_for_a_few_large_services() -> None:
    core = ControlCore(id_source())
    snapshot = Snapshot().with_changes(Create(types.Service(id=each, spec=service(each, 1000))) for each in "abcdefgh")
    core.touch_all(snapshot)
    assert core.estimate_round_size(snapshot, -1.0) >= LARGE


@pytest.mark.parametrize(("count", "is_on_loop"), [(1, True), (8, False)])
async def test_a_thread_reads_a_few_large_services(count: int, is_on_loop: bool) -> None:
    snapshot = Snapshot().with_changes(
        Create(types.Service(id=each, spec=service(each, 1000))) for each in "abcdefgh"[:count]
    )
    assert (await run_scan_in_thread_if_large(snapshot, lambda _: get_ident()) == get_ident()) == is_on_loop


async def test_reads_measure_the_services_once_until_they_change() -> None:
    names = map(str, range(100))
    snapshot = Snapshot().with_changes(Create(types.Service(id=each, spec={"name": each})) for each in names)
    await run_scan_in_thread_if_large(snapshot, lambda _: None)
    later = snapshot.with_changes(TEAMS)
    with at_most_lines(50):
        assert await run_scan_in_thread_if_large(later, lambda _: get_ident()) == get_ident()


@pytest.mark.slow
async def test_the_trial_of_a_stack_does_not_compare_all_its_services() -> None:
    api = await Api().start()
    snapshot = api.snapshot.with_changes(TEAMS)
    many = load_stack(snapshot, "shop", stack("shop", 0, 40_000).contents)
    with at_most_lines(6000 * len(many.services)):
        assert beginning.deploy(snapshot, many, ReleaseOptions(team="shop"), 0.0, ids=api.ids).is_new


def test_the_plan_of_a_running_stack_does_not_compare_all_its_services() -> None:
    many = load_stack(Snapshot(), "shop", stack("shop", 0, 20_000).contents)
    current = CurrentObjects(services=[types.Service(id=spec.name, spec=spec) for spec in many.services])
    with at_most_lines(1000 * len(many.services)):
        assert not plan(many, current).changes
