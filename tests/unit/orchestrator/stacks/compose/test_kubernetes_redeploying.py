"""What manifests mean for a stack that the swarm has already."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.feature_levels import OLDEST, SUPPORTED

from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import FileAccess
from orchestrator.stacks.model import Stack
from tests.support.stacks.compose import stack
from tests.support.stacks.manifests import MOUNT, other, pod


def redeployed(text: str, before: Stack, level: int = SUPPORTED) -> tuple[Stack, str]:
    """The stack and the warnings."""
    installed = Installed(
        {spec.name for spec in before.secrets}.__contains__,
        {spec.name: spec.data for spec in before.configs}.get,
        feature_level=lambda: level,
    )
    problems, workspace = Problems(), Workspace(Path("/p"), {}, {"/p/a": text}.get, installed=lambda name: installed)
    made = converted(load(["a"], workspace, problems, name="s"), {}, FileAccess(bytes), problems)
    return made, "\n".join(problems.warnings)


def test_what_cannot_run_stays_an_error() -> None:
    with pytest.raises(InvalidArgument, match="subPathExpr"):
        redeployed(pod(MOUNT.replace("}", ", subPathExpr: a}"), "volumes: [{name: v}]"), stack(pod()))


def generated(kind: str, phases: str, values: str) -> str:
    section, reference = ("stringData", "secretRef") if kind == "Secret" else ("data", "configMapRef")
    hook = other(kind, fields=f"{section}: {{{values}}}")
    hook = hook.replace("name: o", f"name: o, annotations: {{helm.sh/hook: '{phases}'}}")
    return pod(f"envFrom: [{{{reference}: {{name: o}}}}]") + hook


def test_a_secret_of_the_installation_keeps_its_content_and_gets_new_keys() -> None:
    first, warnings = redeployed(generated("Secret", "pre-install", "A: one"), Stack("s"))
    assert ([spec.data for spec in first.secrets], warnings) == ([b"one"], "")
    second, warnings = redeployed(generated("Secret", "pre-install", "A: two, B: new"), first)
    assert ([spec.name for spec in second.secrets], second.external) == (["s_o.B"], [("secret", "s_o.A")])
    assert "keeps the first content" in warnings


def test_a_config_map_of_the_installation_keeps_the_values_of_variables() -> None:
    first = stack(generated("ConfigMap", "pre-install", "A: one"))
    second, _ = redeployed(generated("ConfigMap", "pre-install", "A: two"), first)
    assert (second.services, second.configs) == (first.services, first.configs)
    assert second.services[0].task.container.env == ["A=one"]


def test_a_secret_of_upgrades_gets_its_new_content() -> None:
    first = stack(generated("Secret", "pre-install,pre-upgrade", "A: one"))
    second, _ = redeployed(generated("Secret", "pre-install,pre-upgrade", "A: two"), first)
    assert [spec.data for spec in second.secrets] == [b"two"]


def test_grpc_probes_check_only_the_port_until_the_upgrade_is_finished() -> None:
    text = pod("livenessProbe: {grpc: {port: 9}}, readinessProbe: {grpc: {port: 9, service: a.B/c d}}")
    made, warnings = redeployed(text, Stack("s"), OLDEST)
    container = made.services[0].task.container
    assert container.health.url == container.readiness.url == "tcp://localhost:9"
    assert "only the port is checked: finish the swarm's upgrade" in warnings

    made, warnings = redeployed(text, made)
    container = made.services[0].task.container
    assert (container.health.url, container.readiness.url) == ("grpc://localhost:9", "grpc://localhost:9/a.B%2Fc%20d")
    assert not warnings
