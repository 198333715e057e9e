"""The labels `swarm.quorum` and `swarm.singleton`: values that make no sense, and who belongs to a quorum."""

# ruff: noqa: F811  the fixture is imported

from __future__ import annotations

from swarm.specs.scheduling.declarations import quorum_of
from swarm.v1 import types_pb2 as types

from tests.unit.orchestrator.api.services.test_routes import Swarm, swarm  # noqa: F401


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
