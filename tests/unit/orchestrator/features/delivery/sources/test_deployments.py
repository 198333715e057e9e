"""Which commits are deployed, and what becomes of them."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument, NotFound, SwarmError
from swarm.basics.ids import id_source
from swarm.rules.feature_levels import OLDEST, needed_level
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.audit_pb2 import Actor
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.types_pb2 import Cluster

from orchestrator.core.store import Change, Create, Store, Update, copy_of, kinds
from orchestrator.core.store.audit import AuditLog
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.history import forget_stack, remove_unused_files_and_stack_records
from orchestrator.features.delivery.requests.deploying import store_request
from orchestrator.features.delivery.requests.history import describe_requests
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.pushes import pause_source_and_record_rollback
from orchestrator.features.delivery.requests.states import RULES, move_to_next_stage
from orchestrator.features.delivery.sources import deployments
from orchestrator.features.delivery.sources.repository import PollResult
from orchestrator.features.findings.stacks.sources import source_findings


class Followed:
    """The test plays the processes, and writes their releases."""

    def __init__(self) -> None:
        self.ids, self.running = id_source(), set[str]()
        source = Source(id="s", spec=SourceSpec(name="shop", url="https://git.test/shop"))
        self.snapshot = Store().snapshot()
        self.commit([Create(Cluster(id="c", feature_level=OLDEST)), Create(source)])

    @property
    def source(self) -> Source:
        return self.snapshot.table(kinds.SOURCE)["s"]

    @property
    def newest(self) -> Deployment:
        return self.source.status.deployments[0]

    def commit(self, changes: list[Change]) -> None:
        self.snapshot = apply_changes(self.snapshot, changes, Stamp(self.snapshot.index + 1, timestamp(1)))[0]
        stored = (*self.snapshot.table(kinds.STACK), *self.snapshot.releases, self.source)
        assert all(needed_level(each).level <= self.snapshot.cluster.feature_level for each in stored)

    @contextmanager
    def ledger(self) -> Iterator[RequestLedger]:
        yield (ledger := RequestLedger(self.snapshot, "shop", self.running))
        for changes in ledger.commits(self.ids):
            self.commit(changes)

    def set_spec(self, **fields: object) -> None:
        with self.ledger() as ledger:
            ledger.source.spec.MergeFrom(SourceSpec(**fields))

    def poll(self, commit: str, tree: str, now: float = 0.0) -> bool:
        """Whether a process would start."""
        self.running = {id_ := self.ids()}
        with self.ledger() as ledger:
            deployments.record_poll(ledger, PollResult(commit, tree), id_, now)
        if starts := (self.newest.id, self.newest.state) == (id_, Deployment.QUEUED):
            with self.ledger() as ledger:
                move_to_next_stage(ledger.newest_push, stacks.StackRequest.CAUSE_BUILD_BEGAN)
        return starts

    def release(self, state: stacks.ReleaseState.ValueType, user: str = "git:shop", **fields: object) -> stacks.Release:
        number, ledger = len(self.snapshot.releases) + 1, RequestLedger(self.snapshot, "shop")
        made = stacks.Release(
            id=f"r{number}", stack="shop", number=number, state=state, actor=Actor(user=user), **fields
        )
        made.source, made.commit = stacks.RELEASE_SOURCE_DEPLOY, self.newest.commit
        made.request = ledger.newest_push.number if user == "git:shop" else 0
        decided = SubmittedRelease([[Create(made)]], made)
        (changes,) = (
            store_request(ledger, ledger.newest_push, decided, self.ids) if user == "git:shop" else decided
        ).commits
        self.commit(changes)
        return copy_of(self.snapshot.releases[made.id])

    def exit(self, error: SwarmError | None = None, now: float = 0.0) -> None:
        with self.ledger() as ledger:
            deployments.record_deploy_process_exit(ledger, error.exit_code if error else 0, str(error or ""), now)
        self.settle()

    def settle(self) -> None:
        self.running = set()
        with self.ledger():
            pass

    def deploy(self, commit: str, tree: str, state: stacks.ReleaseState.ValueType) -> None:
        assert self.poll(commit, tree)
        self.release(state)
        self.exit()

    def findings(self) -> list[str]:
        return [each.kind for each in source_findings(self.snapshot)]


@pytest.fixture
def shop() -> Followed:
    followed = Followed()
    followed.deploy("c1", "good", stacks.RELEASE_STATE_SERVED)
    return followed


def test_a_commit_that_leaves_the_path_alone_deploys_nothing(shop: Followed) -> None:
    assert not shop.poll("c2", "good")
    assert (shop.source.status.head, shop.newest.commit, shop.findings()) == ("c2", "c1", [])


def test_files_that_were_rolled_back_return_in_no_commit(shop: Followed) -> None:
    shop.deploy("c2", "bad", stacks.RELEASE_STATE_ROLLED_BACK)
    shop.set_spec(generation=1)
    assert not shop.poll("c2", "bad")
    for number in range(2 * deployments.KEPT_DEPLOYMENTS):
        shop.deploy(f"later{number}", f"tree{number}", stacks.RELEASE_STATE_SERVED)
    assert not shop.poll("amended", "bad") and shop.findings() == ["rolled-back"]
    shop.set_spec(variables={"MODE": "corrected"})
    assert shop.poll("amended", "bad")


def test_invalid_files_are_repeated_only_on_request(shop: Followed) -> None:
    assert shop.poll("c2", "new")
    shop.exit(InvalidArgument("the file is invalid"))
    assert shop.findings() == ["deployment-failed"] and not deployments.is_deployment_due(shop.source, 1e9)
    shop.set_spec(generation=1)
    assert shop.poll("c2", "new")


def test_a_failed_poll_changes_only_the_error(shop: Followed) -> None:
    with shop.ledger() as ledger:
        ledger.source.status.known_hosts = "pinned"
        deployments.record_poll(ledger, PollResult(error="no answer"), "x", 0.0)
    status = shop.source.status
    assert (status.head, status.known_hosts, len(status.deployments)) == ("c1", "pinned", 1)
    assert shop.findings() == ["unreachable"]
    assert not shop.poll("c1", "") and not shop.findings()


def test_the_next_leader_repeats_a_build_but_not_for_ever(shop: Followed) -> None:
    for _ in range(RULES[stacks.StackRequest.CAUSE_INTERRUPTED].attempts):
        assert shop.poll("c2", "new")
        shop.release(stacks.RELEASE_STATE_SERVED, user="ann")
        shop.settle()
    assert not shop.poll("c2", "new") and shop.newest.state == Deployment.FAILED


def test_a_build_that_keeps_failing_is_one_request_and_waits_for_a_sync(shop: Followed) -> None:
    builds = 0
    for minute in range(24 * 60):
        if deployments.is_deployment_due(shop.source, minute * 60) or not builds:
            assert shop.poll("c2", "new", minute * 60)
            shop.exit(NotFound("no such image"), minute * 60)
            builds += 1
    assert builds == RULES[stacks.StackRequest.CAUSE_BUILD_FAILED].attempts
    assert [each.detail for each in describe_requests(shop.snapshot, "shop", 0, AuditLog())] == ["no such image", ""]
    shop.set_spec(generation=1)
    assert shop.poll("c2", "new") and not shop.newest.retries


def test_the_next_leader_finds_the_release(shop: Followed) -> None:
    assert shop.poll("c2", "bad")
    release = shop.release(stacks.RELEASE_STATE_UPDATING)
    assert shop.newest.state == Deployment.BUILDING, "its process still needs its certificate"
    shop.settle()
    assert not deployments.is_deployment_due(shop.source, 1e9)
    release.state = stacks.RELEASE_STATE_ROLLED_BACK
    shop.commit([Update(release)])
    shop.settle()
    assert (shop.newest.state, shop.newest.release) == (Deployment.ROLLED_BACK, 2)


def test_a_rollback_pauses_and_bans_only_what_it_undoes(shop: Followed) -> None:
    shop.deploy("c2", "second", stacks.RELEASE_STATE_SERVED)
    assert shop.poll("c3", "third")
    shop.release(stacks.RELEASE_STATE_UPDATING, user="ann", restores=1)
    with shop.ledger() as ledger:
        pause_source_and_record_rollback(ledger.source, 1)
    assert shop.findings() == ["paused"]
    assert (shop.poll("c2", "second"), shop.poll("c3", "third"), shop.poll("c4", "good")) == (False, True, True)


@pytest.mark.parametrize("passes", [False, True])
def test_a_deployment_waits_for_its_rehearsal(shop: Followed, passes: bool) -> None:
    assert shop.poll("c2", "new")
    rehearsal = shop.release(stacks.RELEASE_STATE_PENDING, rehearsal={"copy": "shop-rehearsal"})
    with shop.ledger() as ledger:
        ledger.source.status.log = "Warning: early\n"
    shop.exit()
    assert shop.newest.state == Deployment.REHEARSING and not deployments.is_deployment_due(shop.source, 1e9)
    rehearsal.state = stacks.RELEASE_STATE_SERVED if passes else stacks.RELEASE_STATE_FAILED
    rehearsal.steps.append("The report")
    rehearsal.warnings.extend(["early", "late"])
    if passes:
        rehearsal.rehearsal.released_as = shop.release(stacks.RELEASE_STATE_SERVED, user="ann").number
    else:
        rehearsal.rehearsal.failed_task_id, rehearsal.rehearsal.way_back = "t1", stacks.Rehearsal.WAY_BACK_FAILS
    shop.commit([Update(rehearsal)])
    shop.settle()
    shop.settle()
    assert shop.newest.state == (Deployment.SERVED if passes else Deployment.FAILED)
    log = shop.source.status.log
    assert log.startswith("Warning: early\nThe report\nWarning: late\n") and log.count("The report") == 1
    assert ("service logs --all t1" in log) != passes


def test_only_a_user_ends_the_source_of_an_empty_stack(shop: Followed) -> None:
    snapshot = (
        Store().snapshot().with_changes([Create(shop.source), Create(stacks.Stack(id="k", spec={"name": "shop"}))])
    )
    assert not remove_unused_files_and_stack_records(snapshot, 0.0).changes
    assert not snapshot.with_changes(forget_stack(snapshot, "shop")).table(kinds.SOURCE).by_name("shop")
