"""Commands read from a swarm below the oldest feature level, but write only to finish or undo its upgrade."""

from collections.abc import Callable
from contextlib import closing

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.rules.feature_levels import OLDEST, UPGRADE_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import NODE_STATE_READY, Cluster, Node

from orchestrator.client.session import Session
from orchestrator.client.target import THIS_HOST, Endpoint, Endpoints
from orchestrator.docker_api.remote import RemoteManagers
from tests.support.cli.responses import CREATED, at_level, create
from tests.support.cli.scripted import Result, Script, Served


def endpoint_of(served: Served) -> Endpoint:
    return Endpoint(THIS_HOST, str(served.control_socket))


def methods(script: Script) -> list[str]:
    return [method for method, _ in script.requests]


def test_a_write_is_not_sent_and_a_read_needs_no_check(serve: Callable[..., Served]) -> None:
    script = Script({"GetCluster": at_level(9), "GetInfo": control.GetInfoResponse()})
    with closing(Session(Endpoints((endpoint_of(serve(script)),), ()))) as session:
        session.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
        with pytest.raises(FailedPrecondition, match=r"nothing was changed, because the swarm is at feature level 9\."):
            create(session.control())
    assert methods(script) == ["GetInfo", "GetCluster"]


@pytest.mark.parametrize("reads_cluster", [False, True])
def test_a_command_asks_for_the_level_once(serve: Callable[..., Served], reads_cluster: bool) -> None:
    script = Script({"GetCluster": at_level(OLDEST), "CreateService": CREATED})
    with closing(Session(Endpoints((endpoint_of(serve(script)),), ()))) as session:
        if reads_cluster:
            session.control().call(lambda stub: stub.GetCluster, control.GetClusterRequest())
        create(session.control())
        create(session.control())
    assert methods(script) == ["GetCluster", "CreateService", "CreateService"]


async def test_dockers_api_refuses_writes_until_the_level_has_risen(serve: Callable[..., Served]) -> None:
    levels = [at_level(9), at_level(OLDEST)]
    script = Script({"GetCluster": levels, "GetInfo": control.GetInfoResponse(), "CreateService": CREATED})
    endpoint = endpoint_of(serve(script))
    managers = RemoteManagers(lambda: [endpoint])
    try:
        await managers.control.GetInfo(control.GetInfoRequest())
        with pytest.raises(FailedPrecondition, match="the swarm is at feature level 9"):
            await managers.control.CreateService(control.CreateServiceRequest())
        for _ in range(2):
            await managers.control.CreateService(control.CreateServiceRequest())
    finally:
        await managers.caller.close()
    assert methods(script) == ["GetInfo", "GetCluster", "GetCluster", "CreateService", "CreateService"]


@pytest.mark.parametrize("level", [OLDEST - 1, OLDEST])
def test_finishing_waits_for_the_level_of_the_managers(
    swarmctl: Callable[..., Result], script: Script, level: int
) -> None:
    held = control.GetClusterResponse(cluster=Cluster(feature_level=level, spec={"labels": {UPGRADE_LABEL: "2.0"}}))
    node = Node(id="m1", status={"state": NODE_STATE_READY})
    node.description.engine_version, node.description.feature_level = "2.0", level + 1
    script.answers = {
        "GetCluster": lambda _: at_level(level + 1) if len(script.asked("ListNodes")) > 1 else held,
        "ListNodes": control.ListNodesResponse(nodes=[node], members=[{"node_id": "m1", "reachable": True}]),
        "UpdateCluster": control.UpdateClusterResponse(),
    }
    done = swarmctl("swarm", "upgrade", "--finish")
    assert done.lines[:2] == ["Finished the upgrade to 2.0.", f"The swarm is at feature level {level + 1}."], done.err
    assert not script.only("UpdateCluster").spec.labels and "recommended" not in done.out


def test_an_upgrade_is_refused_before_any_host_is_asked(swarmctl: Callable[..., Result], script: Script) -> None:
    script.answers = {"GetCluster": at_level(9), "ListNodes": control.ListNodesResponse()}
    done = swarmctl("swarm", "upgrade", "--force")
    assert done.code == FailedPrecondition.exit_code and "Upgrade to 27.108.183135" in done.err
