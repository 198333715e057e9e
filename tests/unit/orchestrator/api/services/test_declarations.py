"""The labels `swarm.quorum` and `swarm.singleton` by every way in: the feature level, and values that make no sense."""

# ruff: noqa: F811  the fixture is imported

from __future__ import annotations

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.specs.scheduling.declarations import quorum_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.services.gate import Proposal, admit
from orchestrator.core.store import Update, copy_of
from tests.unit.orchestrator.api.services.test_routes import Swarm, swarm  # noqa: F401
from tests.unit.orchestrator.docker_api.support import SwarmClient


@pytest.fixture
def upgrading(swarm: Swarm) -> Swarm:
    cluster = copy_of(swarm.served.api.snapshot.cluster)
    cluster.feature_level = 9
    swarm.served.commit([Update(cluster)])
    swarm.served.api.forwarder.level = lambda: 9
    return swarm


@pytest.mark.parametrize("label", ["swarm.quorum", "swarm.singleton"])
async def test_a_label_needs_level_10(upgrading: Swarm, label: str) -> None:
    upgrading.run("service create -d web")
    file = upgrading.file(f"services: {{db: {{image: web, labels: {{{label}: 'true'}}}}}}")
    refusals = [
        upgrading.run(line, fails=True)
        for line in (
            f"service create -d --name db --label {label}=true web",
            f"service update -d --container-label-add {label}=true web",
            f"stack deploy -d -c {file} s",
        )
    ]
    body = {"Name": "db", "Labels": {label: "true"}, "TaskTemplate": {"ContainerSpec": {"Image": "web"}}}
    refusals.append((await SwarmClient(upgrading.served).ask("POST", "/services/create", body)).json["message"])
    for refusal in refusals:
        assert label in refusal and "needs feature level 10" in refusal and "upgrade --finish" in refusal
    assert [service.spec.name for service in upgrading.served.api.snapshot.services] == ["web"]


def test_the_managers_refuse_it_too(upgrading: Swarm) -> None:
    new = types.Service(id="s", spec={"name": "db", "labels": {"swarm.quorum": "db"}})
    with pytest.raises(FailedPrecondition, match="needs feature level 10"):
        admit(upgrading.served.api.snapshot, Proposal(types.Service(), new))


def test_labels_without_effect_get_a_warning(swarm: Swarm) -> None:
    def said(line: str) -> str:
        return " ".join(swarm.run(f"service {line}").split())

    assert "is a job" in said("create -d --name job --mode replicated-job --label swarm.quorum=db web")
    assert "only member" in said("create -d --name one --label swarm.quorum=db web")
    assert "neither true nor false" in said("create -d --name beat --label swarm.singleton=always web")
    assert "Warning" not in said("create -d --name db --replicas 5 --label swarm.quorum=db --health-cmd true web")
    assert "from 5 to 3 members" in said("scale -d db=3")


def test_a_service_cannot_join_the_quorum_of_another_stack() -> None:
    labels = {"swarm.quorum": "db", "com.docker.stack.namespace": "shop"}
    own, peer, other = (
        quorum_of(types.ServiceSpec(name=name, labels=labels)) for name in ("shop_a", "shop_b", "blog_a")
    )
    assert own == peer != other
