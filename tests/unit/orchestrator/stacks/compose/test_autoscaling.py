"""Autoscaling in Compose files and manifests."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import Autoscale

from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import FileAccess
from orchestrator.stacks.model import Stack
from tests.support.stacks.compose import stack
from tests.support.stacks.manifests import manifests

CPU = "{type: Resource, resource: {name: cpu, target: {%s}}}"
MEMORY = "{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 50}}}"


def deployed(text: str, *, may_autoscale: bool = True) -> tuple[Stack, list[str]]:
    installed, problems = Installed(may_autoscale=lambda name: may_autoscale), Problems()
    workspace = Workspace(Path("/p"), {}, {"/p/a": text}.get, installed=lambda name: installed)
    made = converted(load(["a"], workspace, problems, name="s"), {}, FileAccess(bytes), problems)
    return made, list(problems.warnings)


def test_a_compose_file_names_the_maximum_and_the_targets() -> None:
    text = "services: {web: {image: x, deploy: {replicas: 2, x-autoscale: {max: 9, cpus: 0.5, requests: 20}}}}"
    assert stack(text).services[0].autoscale == Autoscale(max_replicas=9, nano_cpus=500_000_000, requests=20)
    for wrong, problem in (("max: 1", "exceed its maximum of 1"), ("max: 9, typo: 1", "typo")):
        with pytest.raises(InvalidArgument, match=problem):
            stack(text.replace("max: 9", wrong))


@pytest.mark.parametrize(
    ("fields", "milli"),
    [
        ("", 400),
        ("targetCPUUtilizationPercentage: 50", 250),
        (f"metrics: [{CPU % 'type: Utilization, averageUtilization: 60'}]", 300),
        (f"metrics: [{CPU % 'type: AverageValue, averageValue: 150m'}]", 150),
    ],
)
def test_an_autoscaler_gives_the_pod_its_minimum_and_the_main_container_the_rest(fields: str, milli: int) -> None:
    made, warnings = deployed(manifests(fields))
    main, sidecar = made.services
    assert main.autoscale == Autoscale(max_replicas=4, nano_cpus=milli * 10**6) and not sidecar.HasField("autoscale")
    assert [spec.mode.replicated.replicas for spec in made.services] == [2, 2]
    assert not warnings


def test_a_suspended_workload_stays_at_zero_and_other_metrics_are_reported() -> None:
    made, (warning,) = deployed(manifests(f"metrics: [{MEMORY}, {CPU % 'averageValue: 1'}]", replicas=0))
    assert (made.services[0].mode.replicated.replicas, made.services[0].autoscale.nano_cpus) == (0, 10**9)
    assert "only the CPUs" in warning


@pytest.mark.parametrize(
    ("text", "may_autoscale", "expected"),
    [
        (manifests(), False, "`swarmctl service update --autoscale-max 5 --autoscale-cpu 0.4 s_o`"),
        (manifests(resources=""), True, "a percentage needs requests.cpu"),
        (manifests(f"metrics: [{MEMORY}]"), True, "only a target for CPUs applies"),
        (manifests(target="another"), True, "its target is no workload"),
    ],
    ids=["running", "no request", "memory", "no target"],
)
def test_an_ignored_autoscaler_leaves_the_replicas_alone(text: str, may_autoscale: bool, expected: str) -> None:
    made, (warning,) = deployed(text, may_autoscale=may_autoscale)
    assert [(spec.mode.replicated.replicas, spec.HasField("autoscale")) for spec in made.services] == [(5, False)] * 2
    assert expected in warning
