"""What `doctor --full` plans, and how it shows results. `tests/cluster/test_doctor.py` has the checks themselves."""

import itertools
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.http.client import HttpError
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_STATE_SERVED, Release

from orchestrator.cli.commands.system.acceptance import serving
from orchestrator.cli.commands.system.acceptance.plan import SAMPLE, CheckPlan, Options, obstacle, sample
from orchestrator.cli.commands.system.acceptance.results import (
    Check,
    CheckOutcome,
    CheckResult,
    completed,
    rows,
    totals,
)
from orchestrator.cli.commands.system.acceptance.trial import Trial
from orchestrator.cli.commands.system.doctor import FullFlags


def nodes(count: int) -> list[types.Node]:
    return [
        types.Node(
            id=f"id{number}",
            description={"hostname": f"n{number:02}", "address": "10.0.0.1"},
            status={"state": types.NODE_STATE_READY},
        )
        for number in range(count)
    ]


def test_a_check_that_never_ran_on_one_node_has_not_passed() -> None:
    twins = nodes(2)
    twins[1].description.hostname = "n00"
    plan = CheckPlan(Options(30), twins, twins, types.Cluster())
    results = completed([CheckResult(Check.START, plan.label(twins[0]), CheckOutcome.PASSED)], plan.checks())
    assert next(rows(results)) == ("start", "not checked", "id1 (1 passed)")
    assert totals(results) == "14 checks: 14 not checked"


def test_a_host_that_fails_later_loses_its_pass() -> None:
    passed, failed = (
        CheckResult(Check.HOST, "w1", CheckOutcome.PASSED),
        CheckResult(Check.HOST, "w1", CheckOutcome.FAILED, "it is unfit"),
    )
    assert completed([passed, passed], ()) == [passed]
    assert completed([passed, failed], ()) == [failed]


def test_a_sample_has_each_kind_of_node_and_is_stated() -> None:
    many = nodes(40)
    many[39].description.architecture, many[38].spec.labels["zone"], many[37].spec.labels["edge"] = "arm64", "b", "1"
    many[0].status.state = types.NODE_STATE_DOWN
    cluster = types.Cluster(spec={"proxy": {"constraints": ["node.labels.edge==1"]}})
    chosen = sample(many, cluster)
    assert len(chosen) == SAMPLE and chosen[-3:] == many[-3:] and many[0] not in chosen
    assert "10 of 40 nodes: n01" in next(CheckPlan(Options(30), many, chosen, cluster).omissions())
    assert sample(many[:3], cluster) == many[:3]


def test_one_node_can_pass_and_the_rest_is_named() -> None:
    plan = CheckPlan(Options(30), nodes(1), nodes(1), types.Cluster())
    assert not {check for check, _ in plan.checks()} & {Check.TCP, Check.COPY, Check.MOVE}
    assert "need a second node" in next(plan.omissions())


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (types.Node(status={"state": types.NODE_STATE_DOWN}), "down"),
        (types.Node(status={"state": types.NODE_STATE_DOWN, "cause": types.NODE_CAUSE_UNFIT}), "unfit"),
        (types.Node(spec={"availability": types.AVAILABILITY_PAUSE}), "paused"),
    ],
)
def test_nodes_that_cannot_take_part(change: types.Node, reason: str) -> None:
    (node,) = nodes(1)
    node.MergeFrom(change)
    assert reason in str(obstacle(node))


def test_clients_call_the_public_address() -> None:
    (node,) = nodes(1)
    plan = CheckPlan(Options(30), [node], [node], types.Cluster(), {node.id: "a.example.com"})
    assert plan.address_of(node) == "a.example.com"
    node.behind_nat = True
    assert plan.address_of(node) == ""
    node.spec.labels["proxy.address"] = "192.0.2.7"
    assert plan.address_of(node) == "192.0.2.7"


@pytest.mark.parametrize(
    "flags",
    [
        FullFlags(pull="web"),
        FullFlags(full=True, pull=""),
        FullFlags(full=True, timeout="0s"),
        FullFlags(full=True, certificate="not a domain"),
        FullFlags(full=True, backup_to="/backups"),
        FullFlags(full=True, backup_to="none", backup_secret="vault"),
    ],
)
def test_flags_that_would_have_no_effect_are_refused(flags: FullFlags) -> None:
    with pytest.raises(InvalidArgument):
        flags.parsed()


async def test_the_stack_may_expire_before_the_leader_confirms_its_time() -> None:
    trial = Trial(Mock(call=AsyncMock(side_effect=NotFound("it has no release 13"))), Mock(options=Mock(timeout=30)))
    assert await trial.check(Check.CLEAN_UP, None, trial.expire(), "")


@pytest.mark.virtual_time
@pytest.mark.parametrize(("lost", "update"), [(2, CheckOutcome.PASSED), (serving.STEADY + 1, CheckOutcome.FAILED)])
async def test_an_update_is_blamed_only_after_the_new_site_has_answered_steadily(monkeypatch, lost, update) -> None:
    """A proxy that reloads shares its port with the earlier process, which does not know the new domain."""
    plan = CheckPlan(Options(30), nodes(1), nodes(1), types.Cluster(spec={"proxy": {"constraints": ["node.id==no"]}}))
    trial, requests = Trial(Mock(), plan), itertools.count(1)

    async def releases(*_):
        yield Release(state=RELEASE_STATE_SERVED)

    async def fetch(*_, **__):
        if next(requests) == lost:
            raise HttpError("unrecognized name")
        return Mock(body=f"{trial.name} {trial.deploy.await_count}".encode())

    trial.deploy, trial.stream = AsyncMock(return_value=1), releases
    trial.stored = AsyncMock(return_value=types.Service(published_ports=[{"published_port": 30000}]))
    monkeypatch.setattr(serving, "fetch", fetch)
    await serving.TrialSite(trial, plan.nodes[0]).check()
    assert [(each.check, each.outcome) for each in trial.results] == [
        (Check.PORT, CheckOutcome.PASSED),
        (Check.UPDATE, update),
    ]
