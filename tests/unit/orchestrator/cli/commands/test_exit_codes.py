"""A command exits with 0 only if what it was asked for is true, and waits or retries if that helps."""

import json
from collections.abc import Iterator
from copy import deepcopy

import pytest
from swarm.basics.errors import Unavailable
from swarm.concurrency.retry import Backoff
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands import networks
from orchestrator.cli.formatting import output
from orchestrator.cli.images import lookups
from orchestrator.core.objects import networks as network_changes
from orchestrator.core.store import SetTaskStatus
from orchestrator.core.store.states import is_serving
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm

__all__ = ["swarm"]

pytestmark = pytest.mark.slow

MOVED = f"sha256:{'b' * 64}"
LARGE = {name: {"image": "x", "environment": {f"V{n}": "x" * 20_000 for n in range(4)}} for name in "abcd"}
TOO_LARGE_FOR_RELEASES = json.dumps({"services": LARGE | {"web": {"image": "web:1"}}})
ROUTED = "services: {web: {image: 'web:1', x-domains: ['shop.test,port=80'], deploy: {update_config: {monitor: 1ms}}}}"
CREATE = "service create -q --name web --update-monitor 1ms"


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookups, "BACKOFF", Backoff(first=0.01, maximum=0.01, timeout=30))
    monkeypatch.setattr(networks, "LEAVE_POLL", 0.01)


def specs(swarm: Swarm) -> dict[str, types.ServiceSpec]:
    return {service.spec.name: service.spec for service in swarm.api.snapshot.services}


@pytest.mark.parametrize("first", [COMPOSE, TOO_LARGE_FOR_RELEASES], ids=["release", "large"])
def test_nothing_changes_while_a_registry_is_silent(swarm: Swarm, monkeypatch: pytest.MonkeyPatch, first: str) -> None:
    monkeypatch.setattr(lookups, "BACKOFF", Backoff(first=0.01, attempts=3))
    swarm.deploy(first, "-d")
    before, second = deepcopy(specs(swarm)), SECOND if first == COMPOSE else first.replace("V0", "W0")
    swarm.api.images["web:1"] = Unavailable("no route")
    printed = swarm.deploy(second, "-d", code=10)
    assert "no route" in printed and "--resolve-image changed" in printed and printed.count("retrying") == 1
    assert "--no-resolve-image" in swarm.run("service update -d --image web:1 --env-add A=b s_web", 10)
    assert specs(swarm) == before
    swarm.deploy(second, "-d --resolve-image changed")
    swarm.run("service update -d --env-add A=b s_web")
    assert specs(swarm)["s_web"].task.container.image_digest == before["s_web"].task.container.image_digest


@pytest.mark.parametrize("line", ["service update -d --image web:1 s_web", "stack deploy -d -c {} s"])
def test_a_registry_that_returns_in_time_is_used(swarm: Swarm, monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    swarm.deploy(COMPOSE)
    swarm.api.images["web:1"] = Unavailable("no route")
    monkeypatch.setattr(output, "note", lambda _: swarm.api.images.update({"web:1": MOVED}))
    swarm.run(line.format(swarm.file))
    assert specs(swarm)["s_web"].task.container.image_digest == MOVED


def start_with_closed_port(swarm: Swarm, cause: types.TaskCause.ValueType) -> None:
    reports = swarm._reports

    def with_cause() -> Iterator[SetTaskStatus]:
        for report in reports():
            if (
                report.status.state == types.TASK_STATE_RUNNING
                and swarm.api.snapshot.tasks[report.task_id].expected.is_first
            ):
                report.status.cause, report.status.route_problem = cause, "port 80 is closed"
            yield report

    swarm._reports = with_cause


@pytest.mark.parametrize(("cause", "code"), [(types.TASK_CAUSE_ROUTE_CLOSED, 7), (types.TASK_CAUSE_PORT_CLOSED, 0)])
def test_a_closed_routed_port_fails_a_first_deployment_and_undoes_nothing(swarm: Swarm, cause: int, code: int) -> None:
    start_with_closed_port(swarm, cause)
    for printed in (
        swarm.deploy(ROUTED, code=code),
        swarm.run(f"{CREATE} --domain name=blog.test,port=80 web:1", code),
    ):
        assert ("port 80 is closed; correct the route's port, or raise x-start-timeout" in printed) == bool(code)
    assert [is_serving(task) for task in swarm.api.snapshot.tasks] == [True, True]
    assert [line.split("|")[1] for line in swarm.history()] == ["current"]
    swarm.run("service update -q --domain-add name=blog.test,port=81 web")
    swarm.deploy(ROUTED.replace("80", "81"))


def test_a_command_returns_only_when_the_proxies_know_the_running_tasks(swarm: Swarm) -> None:
    serving = []

    async def until_served(_: types.ServiceSpec) -> None:
        serving.append(sum(map(is_serving, swarm.api.snapshot.tasks)))

    swarm.api.service.until_served = until_served
    swarm.run(f"{CREATE} --domain name=blog.test,port=80 web:1")
    assert serving[-1] == 1
    swarm.deploy(ROUTED)
    assert serving[-1] == 2


def test_a_network_is_removed_when_the_tasks_have_left_it(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.run("network create back")
    swarm.run(f"{CREATE} --network back web:1")
    assert "Waiting" not in swarm.run("network rm back", 4), "a service uses it"
    reports, swarm._reports = swarm._reports, tuple
    swarm.run("service rm web")
    with monkeypatch.context() as patched:
        patched.setattr(network_changes, "stop_timeout", lambda _: 0.05)
        assert "still leaving" in swarm.run("network rm back", 4), "the task never stops"
    monkeypatch.setattr(output, "note", lambda _: setattr(swarm, "_reports", reports))
    assert swarm.run("network rm back") == "back\n"
    assert swarm.api.snapshot.networks.by_name("back") is None
