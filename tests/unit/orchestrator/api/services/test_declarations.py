"""The labels `swarm.quorum` and `swarm.singleton`: values that make no sense, and who belongs to a quorum."""

import pytest
from swarm.specs.scheduling.declarations import quorum_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of
from tests.support.cli.routed_services import Swarm, swarm

__all__ = ["swarm"]


def test_labels_without_effect_get_a_warning(swarm: Swarm) -> None:
    def said(line: str) -> str:
        return " ".join(swarm.run(f"service {line}").split())

    assert "is a job" in said("create -d --name job --mode replicated-job --label swarm.quorum=db web")
    assert "only member" in said("create -d --name one --label swarm.quorum=db web")
    assert "Warning" not in said("create -d --name db --replicas 5 --label swarm.quorum=db --health-cmd true web")
    assert "from 5 to 3 members" in said("scale -d db=3")


@pytest.mark.parametrize("key", ["swarm.singleton", "swarm.database", "swarm.snapshot"])
def test_a_mistyped_switch_is_refused_unless_the_service_has_it(swarm: Swarm, key: str) -> None:
    (file := swarm.directory / "compose.yaml").write_text(f"services: {{a: {{image: web, labels: {{{key}: ture}}}}}}")
    swarm.run(f"service create -d --name db --label {key}=True web")
    for line in (
        f"service create -d --label {key}=ture web",
        f"service update -d --label-add {key}=ture db",
        f"stack deploy -d -c {file} s",
    ):
        assert "write true or false" in " ".join(swarm.run(line, fails=True).split())
    (service,) = map(copy_of, swarm.served.api.snapshot.services)
    service.spec.labels[key] = "ture"
    swarm.served.commit([Update(service)])
    swarm.run("service update -d --env-add A=1 db")


def test_a_service_cannot_join_the_quorum_of_another_stack() -> None:
    labels = {"swarm.quorum": "db", "com.docker.stack.namespace": "shop"}
    own, peer, other = (
        quorum_of(types.ServiceSpec(name=name, labels=labels)) for name in ("shop_a", "shop_b", "blog_a")
    )
    assert own == peer != other
