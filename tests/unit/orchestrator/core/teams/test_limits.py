"""What the tasks and builds of a team get from its limits, and what `status` says about them."""

from ipaddress import IPv4Network
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.teams.egress import METADATA, egress_of, opens_denied, parse_destination
from swarm.specs.teams.limits import task_limits
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildInput
from swarm.v1.teams_pb2 import Team, TeamSpec

from agent.images.build.run.settings import step_settings
from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.core.store.snapshot import apply_changes
from orchestrator.core.teams.builds import check_and_limit_build_host_request
from orchestrator.features.findings.workloads.team_limits import team_limit_findings
from tests.support.managers.api import web

ROLES = {"m1": types.NODE_ROLE_MANAGER, "w1": types.NODE_ROLE_WORKER}


def cluster(**spec: Any) -> types.Cluster:
    return types.Cluster(id="c", spec=spec)


def node(name: str) -> types.Node:
    description = {"hostname": name}
    return types.Node(id=name, role=ROLES[name], description=description, status={"state": types.NODE_STATE_READY})


class Swarm:
    """The control loop on a store in memory."""

    def __init__(self, mode: dict[str, Any], **team: Any) -> None:
        spec = web("shop-web")
        spec.mode.CopyFrom(types.ServiceMode(**mode))
        spec.task.networks.add(network="none")
        ids = (f"id{number}" for number in range(1000))
        self.core, self.state = ControlCore(lambda: next(ids)), Snapshot()
        service = types.Service(id="s", revision_id="r", spec=spec)
        revision = types.ServiceRevision(id="r", service_id="s", spec=spec)
        shop = Team(id="t", spec=TeamSpec(name="shop", **team))
        self.commit(map(Create, (cluster(team_limits=True), *map(node, ROLES), shop, revision, service)))

    def commit(self, changes: Any) -> None:
        while changes := list(changes):
            self.state, effects = apply_changes(self.state, changes, None)
            self.core.touch(self.state, effects)
            changes = self.core.decide(self.state, 1.0, 1.0).changes

    def change_team(self, **more: Any) -> None:
        team = copy_of(self.state.teams["t"])
        team.spec.MergeFrom(TeamSpec(**more))
        self.commit([Update(team)])

    def nodes(self) -> set[str]:
        return {task.node_id for task in self.state.tasks if task.status.state == types.TASK_STATE_ASSIGNED}


@pytest.mark.parametrize("mode", [{"replicated": {"replicas": 6}}, {"global": {}}])
def test_tasks_keep_off_the_managers(mode: dict[str, Any]) -> None:
    assert Swarm(mode).nodes() == {"m1", "w1"}
    assert Swarm(mode, constraints=["node.role==worker"]).nodes() == {"w1"}


def test_running_tasks_follow_the_limits_of_their_team() -> None:
    swarm = Swarm({"replicated": {"replicas": 2}})
    before = set(swarm.state.tasks.ids())
    swarm.change_team(allowed=["egress=10.1.2.3:5432"], constraints=["node.role==worker"])
    assert set(swarm.state.tasks.ids()) == before
    assert all(task.team_limits.egress.allowed == ["10.1.2.3:5432"] for task in swarm.state.tasks)
    (found,) = team_limit_findings(swarm.state)
    assert found.problem.startswith("still runs on m1") and found.note


def test_an_upgraded_swarm_has_no_limits_and_is_offered_them() -> None:
    shop = Team(id="t", spec=TeamSpec(name="shop"))
    for settings, is_offered in (({}, True), ({"team_limits": False}, False)):
        assert not task_limits(cluster(**settings), shop.spec).ByteSize()
        state = Snapshot().with_changes(map(Create, (cluster(**settings), shop)))
        assert (
            any("--team-limits" in each.advice and not each.note for each in team_limit_findings(state)) == is_offered
        )


@pytest.mark.parametrize(("limits", "is_default"), [({}, True), ({"pids": 4096}, False)])
def test_nodes_learn_whether_somebody_chose_the_limit_of_processes(limits: Any, is_default: bool) -> None:
    swarm = types.Cluster(spec={"team_limits": True})
    assert task_limits(swarm, TeamSpec(limits=limits)).pids_by_default == is_default


def test_builds_get_the_limits_of_their_team() -> None:
    def build(name: str, **options: Any) -> Any:
        request = BuildInput(options=options).SerializeToString()
        return BuildInput.FromString(
            check_and_limit_build_host_request(state, {"shop"}, node(name), "Solve", request)
        ).options

    state = Swarm({"global": {}}, constraints=["node.role==worker"]).state
    options = build("w1")
    assert (options.memory_bytes, options.limits.pids, options.limits.egress.closes_private) == (4 << 30, 4096, True)
    assert build("w1", memory_bytes=1 << 30).memory_bytes == 1 << 30
    assert step_settings(options, None).default_limits[0] == "memory"
    assert not build("w1", memory_bytes=1 << 30).memory_by_default
    assert build("w1", memory_bytes=1 << 30, memory_by_default=True).memory_by_default, (
        "the default for builds from Git"
    )
    for name, more, problem in (
        ("m1", {}, "constraint"),
        ("w1", {"memory_bytes": 5 << 30}, "5GiB"),
    ):
        with pytest.raises(FailedPrecondition, match=problem):
            build(name, **more)


@pytest.mark.parametrize(
    ("volume", "size", "is_enforced", "expected"),
    [
        ("shop-rows", 92, False, ("volume", "warning", "is nearly at")),
        ("shop-rows", 250, False, ("volume", "warning", "has reached")),
        ("shop-rows", 99, True, ("volume", "critical", "is full")),
        ("anonymous.a.0", 250, False, ("service", "warning", "has a volume that has reached")),
    ],
)
def test_a_large_volume_is_a_problem(volume: str, size: int, is_enforced: bool, expected: tuple[str, str, str]) -> None:
    state, reporting = Swarm({"global": {}}).state, node("w1")
    reporting.description.limit_reports.add(
        service_id="s", volume=volume, size_bytes=size, limit_bytes=100, is_enforced=is_enforced
    )
    (found,) = team_limit_findings(state.with_changes([Update(reporting)]))
    assert (found.type, found.severity) == expected[:2] and found.problem.startswith(expected[2])


@given(st.integers(0, 2**32 - 1), st.integers(0, 32))
def test_only_a_subnet_inside_a_denied_one_opens_it(address: int, length: int) -> None:
    subnet = IPv4Network((address, length), strict=False)
    egress = egress_of(TeamSpec(allowed=["egress", f"egress={subnet}"]), has_team_limits=True)
    is_inside = any(subnet.subnet_of(IPv4Network(each)) for each in METADATA)
    assert egress.denied == list(METADATA) and opens_denied(egress, parse_destination(str(subnet))) == is_inside


@given(st.text() | st.from_regex(r"(host|[0-9.]{7,15}(/[0-9]{1,2})?)(:.{0,6})?", fullmatch=True))
def test_a_destination_is_read_or_refused(text: str) -> None:
    try:
        subnet, port = parse_destination(text)
    except InvalidArgument as error:
        assert "is not a destination" in str(error)
    else:
        assert (subnet is None) == text.startswith("host") and port == int(text.partition(":")[2] or 0) < 65536
