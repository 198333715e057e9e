"""Pushes and image updates that were on their way before feature level 9 continue as requests."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.ids import id_source
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.sources_pb2 import Source
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import Release, Stack, StackRequest
from swarm.v1.types_pb2 import Cluster, Service

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Create, Snapshot, kinds
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.features.delivery.releases.contents import capture_stack
from orchestrator.features.delivery.requests.bases import services_changed_since_request
from orchestrator.manager.migration.requests import migrate_requests, stack_names
from orchestrator.wording.requests import stage_of

REHEARSAL = {"copy": "shop-rehearsal", "stage": stacks.Rehearsal.STAGE_ROLLBACK, "previous": 1}


def migrated(*objects) -> Snapshot:
    snapshot, ids = Snapshot(), id_source()

    def commit(changes) -> Snapshot:
        return apply_changes(snapshot, changes, Stamp(snapshot.index + 1, timestamp(1)))[0]

    snapshot = commit(list(map(Create, (Cluster(id="c"), *objects))))
    assert stack_names(snapshot) == ["shop"]
    snapshot = commit(migrate_requests(snapshot, "shop", 1.0, ids))
    assert not migrate_requests(snapshot, "shop", 1.0, ids)
    return snapshot


def followed(**deployment) -> Source:
    return Source(id="s", spec={"name": "shop"}, status={"deployments": [{"id": "d", "commit": "c1", **deployment}]})


def release(state, number: int = 1, **fields) -> Release:
    fields = {"commit": "c1", "actor": {"user": "git:shop"}, **fields}
    return Release(id=f"r{number}", stack="shop", number=number, state=state, **fields)


@pytest.mark.parametrize("has_request", [False, True], ids=["level 7", "level 8"])
@pytest.mark.parametrize(
    ("deployment", "records", "stage"),
    [
        ({"state": Deployment.BUILDING}, [], "building"),
        ({"state": Deployment.FAILED, "error": "no such image"}, [], "failed"),
        ({"state": Deployment.RELEASING, "release": 1}, [release(stacks.RELEASE_STATE_UPDATING)], "releasing"),
        ({"state": Deployment.SERVED, "release": 1}, [release(stacks.RELEASE_STATE_SERVED)], "served"),
    ],
)
def test_a_push_keeps_its_state(deployment: dict, records: list[Release], stage: str, has_request: bool) -> None:
    request = StackRequest(number=1, trigger=StackRequest.TRIGGER_PUSH, user="git:shop", commit="c1")
    stack = [Stack(id="k", spec={"name": "shop"}, requests=[request])] if has_request else []
    snapshot = migrated(followed(**deployment), *stack, *records)
    (request,), (after,) = (
        stored_stack_or_empty(snapshot, "shop").requests,
        snapshot.table(kinds.SOURCE)["s"].status.deployments,
    )
    assert (stage_of(request), request.attempts) == (stage, 1)
    assert (after.request, after.state, after.error) == (1, deployment["state"], deployment.get("error", ""))


def test_a_release_that_was_committed_after_its_process_was_gone_counts() -> None:
    snapshot = migrated(followed(state=Deployment.INTERRUPTED), release(stacks.RELEASE_STATE_SERVED))
    (after,) = snapshot.table(kinds.SOURCE)["s"].status.deployments
    assert (after.state, after.release) == (Deployment.SERVED, 1)


@pytest.mark.parametrize(("releases", "changed"), [(1, []), (2, ["shop_web"])])
def test_an_image_update_does_not_undo_a_release_that_served_during_its_rehearsal(releases: int, changed) -> None:
    web = Service(id="w", spec={"name": "shop_web", "labels": {"com.docker.stack.namespace": "shop"}})
    stack = Stack(id="k", spec={"name": "shop"}, requests=[{"number": 1, "trigger": StackRequest.TRIGGER_IMAGE}])
    contents = {"services": [web.spec]}
    served = [release(stacks.RELEASE_STATE_SERVED, number + 1, contents=contents) for number in range(releases)]
    snapshot = migrated(web, stack, *served, release(stacks.RELEASE_STATE_PENDING, 0, request=1, rehearsal=REHEARSAL))
    (request,) = stored_stack_or_empty(snapshot, "shop").requests
    assert stage_of(request) == "rehearsing" and request.base
    assert services_changed_since_request(snapshot, request, capture_stack(snapshot, "shop"), prune=False) == changed
