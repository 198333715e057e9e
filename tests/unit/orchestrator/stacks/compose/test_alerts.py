"""Alerts and autoscaling expressions in Compose files."""

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.rules.feature_levels import OLDEST, check_managers
from swarm.specs.comparison import changed_in_tasks, changed_settings
from swarm.specs.services import check_service_spec
from swarm.v1.types_pb2 import Alert, Autoscale, ServiceSpec

from tests.support.stacks.compose import stack

SCALED = "deploy: {x-autoscale: {max: 5, expr: max(jobs), target: 0.5}}"


def spec_with(keys: str = "") -> ServiceSpec:
    return stack(f"services:\n  web:\n    image: web\n    {keys}\n").services[0]


def test_an_alert_is_a_setting_that_replaces_no_task() -> None:
    spec = spec_with("x-alerts: {Stuck: {expr: jobs > 9, for: 5m, summary: Stuck., fails_release: true}, Any: jobs}")
    assert list(spec.alerts) == [
        Alert(name="Any", expr="jobs"),
        Alert(name="Stuck", expr="jobs > 9", duration={"seconds": 300}, summary="Stuck.", fails_release=True),
    ]
    assert changed_settings(spec, spec_with()) == {"alert Any", "alert Stuck"}
    assert not changed_in_tasks(spec, spec_with())


def test_autoscaling_takes_an_expression_and_a_target() -> None:
    assert spec_with(SCALED).autoscale == Autoscale(max_replicas=5, expr="max(jobs)", target=0.5)


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("x-alerts:\n      A:\n        for: 1m\n        expr: sum(jobs", ":7.*not valid PromQL"),
        ("x-alerts:\n      A: sum(jobs", ":5.*not valid PromQL"),
        ("x-alerts: {A: {for: 1m}}", "expr"),
        ("x-alerts: {A: {expr: jobs, for: 2h}}", "too long"),
        ("x-alerts: {A: {expr: jobs, for: 20m, fails_release: true}}", "too long"),
        ("x-alerts: {'a b': jobs}", "must consist of"),
        ('x-alerts: {A: {expr: jobs, summary: "a\\eb"}}', "control characters"),
        ('x-alerts: {A: {expr: jobs, summary: "{{ $$value }} jobs"}}', ":4.*templates .* are not filled in"),
        (f"x-alerts: {{{', '.join(f'A{number}: jobs' for number in range(21))}}}", "at most 20"),
        ("deploy:\n      x-autoscale:\n        max: 2\n        target: 1\n        expr: sum(", ":8.*not valid PromQL"),
        ("deploy: {x-autoscale: {max: 2, expr: jobs}}", "needs a target.* target in x-autoscale"),
        ("deploy: {x-autoscale: {max: 2}}", "needs a target.* cpus, requests or expr in x-autoscale"),
        ("deploy: {x-autoscale: {max: 2, target: 1}}", "needs an expression.* expr in x-autoscale"),
        ("deploy: {x-autoscale: {max: 2, expr: jobs, target: nan}}", "above 0"),
    ],
)
def test_a_mistake_is_refused_with_its_line(keys: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        spec_with(keys)


def test_the_managers_check_what_a_client_sends() -> None:
    spec = spec_with()
    spec.alerts.add(name="A", expr="info(jobs)")
    with pytest.raises(InvalidArgument, match="info"):
        check_service_spec(spec)


@pytest.mark.parametrize("keys", ["x-alerts: {A: jobs}", SCALED])
def test_expressions_wait_for_the_end_of_an_upgrade(keys: str) -> None:
    with pytest.raises(FailedPrecondition, match="feature level 12"):
        check_managers(spec_with(keys), OLDEST)
