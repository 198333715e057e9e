"""Commands for containers that get the name of a service or a stack: they take it, or name the command that does."""

import re
import shlex
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
import typer
from swarm.basics.errors import InvalidArgument, NoSuchContainer, NotFound, PermissionDenied, SwarmError, Unavailable
from swarm.basics.names import STACK_LABEL
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.inside_pb2 import LookRequest, LookResponse

from orchestrator.cli import command_table, completion, hints, main
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.client.session import Session
from tests.support.cli.scripted import Result, Script, Served
from tests.support.manual import command_at

Run = Callable[..., Result]
STACK_OF = {"shop_migrate": "shop", "shop_api": "shop", "web": "", "web_cache": "web"}


def list_services(request: control.ListRequest) -> control.ListServicesResponse:
    found = control.ListServicesResponse()
    for name, stack in STACK_OF.items():
        if all(each.value == f"{STACK_LABEL}={stack}" for each in request.filters):
            spec = types.ServiceSpec(name=name, labels={STACK_LABEL: stack} if stack else {})
            found.services.add(service=types.Service(spec=spec), running=int(name != "shop_migrate"))
    return found


def get_service(request: control.GetRequest) -> control.GetServiceResponse:
    if request.reference not in STACK_OF:
        raise NotFound(f'service "{request.reference}" was not found')
    return control.GetServiceResponse(summary={"service": {"spec": {"name": request.reference}}})


@pytest.fixture(autouse=True)
def host(script: Script, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """A host whose only container, `web`, has exited. The swarm has the services in STACK_OF."""

    def call(_method: Any, request: Any, **_: Any) -> Any:
        if isinstance(request, containers.ListContainersRequest):
            exited = {"id": "1" * 64, "name": "web", "state": containers.LOCAL_CONTAINER_STATE_EXITED}
            return containers.ListContainersResponse(containers=[exited])
        if request.reference != "web":
            raise NoSuchContainer(f"No such container: {request.reference}")
        return containers.LocalContainer(id="1" * 64, name="web")

    script.answers |= {"ListServices": list_services, "GetService": get_service}
    caller = Mock(call=Mock(side_effect=call), stream=lambda method, request, **_: call(method, request()))
    monkeypatch.setattr(ContainerHost, "containers", caller)
    return caller


def hints_in(result: Result) -> list[str]:
    """The hints, without the address of the test's manager."""
    return [re.sub(r" --host \S+", "", line) for line in result.err.splitlines() if line.startswith("Hint: ")]


@pytest.mark.parametrize("group", [(), ("container",)])
def test_the_hint_follows_the_error_and_keeps_its_exit_code(swarmctl: Run, group: tuple[str, ...]) -> None:
    result = swarmctl(*group, "restart", "shop_api")
    assert (result.code, result.out) == (3, "")
    assert result.err.splitlines()[0] == "Error: No such container: shop_api"
    assert hints_in(result) == [
        "Hint: shop_api is a service; `swarmctl service restart shop_api` replaces the service's tasks"
    ]


@pytest.mark.parametrize(
    ("line", "hinted"),
    [
        ("start -a shop_api", "service start shop_api"),
        ("kill shop_api.2", "service stop shop_api"),
        ("stop api", "service stop shop_api"),
        ("update --memory 1g shop_api", "service update shop_api FLAGS"),
        ("rename shop_api web", "service inspect --pretty shop_api"),
        ("port shop_api", "service inspect --pretty shop_api"),
        ("wait shop_api", "service ps shop_api"),
        ("inspect --type container shop_api", "service inspect shop_api"),
        ("logs --node w1 shop_api", "logs shop_api"),
        ("rm shop", "stack rm shop"),
        ("diff shop", "stack diff shop"),
        ("restart shop", "service restart SERVICE"),
        ("exec --node w1 shop ls web", "exec SERVICE COMMAND"),
        ("cp --node w1 - shop:/etc", "cp SERVICE:PATH ."),
    ],
)
def test_the_hint_names_the_right_command(swarmctl: Run, line: str, hinted: str) -> None:
    result = swarmctl(*line.split())
    (hint,) = hints_in(result)
    assert result.code == 3 and f"`swarmctl {hinted}`" in hint


def test_a_stack_is_shown_with_its_services(swarmctl: Run) -> None:
    assert "shop is a stack with the services shop_api, shop_migrate;" in swarmctl("stop", "shop").err


def test_each_command_that_takes_a_container_has_a_hint() -> None:
    assert command_table.CONTAINER_COMMANDS.keys() - hints.FOR_SERVICES.keys() == {"run", "create", "ps"}


@pytest.mark.parametrize("advice", sorted({*hints.FOR_SERVICES.values(), *hints.FOR_STACKS.values()}), ids=lambda _: "")
def test_each_hinted_command_is_complete(advice: hints.Advice) -> None:
    words = shlex.split(advice.line.format("shop").replace("FLAGS", "--limit-memory 1g"))
    depth = 2 if words[0] in command_table.GROUPS else 1
    context = command_at(*words[:depth]).make_context(words[depth - 1], words[depth:])
    assert "shop" in repr(context.params)


def test_the_hinted_command_reaches_the_same_swarm(
    script: Script, serve: Callable[..., Served], capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"unix://{serve(script).control_socket}"
    assert main.run(["-H", address, "rm", "shop"]) == 3
    assert f"`swarmctl --host {address} stack rm shop`" in capsys.readouterr().err


def test_only_the_names_that_failed_get_a_hint(swarmctl: Run) -> None:
    result = swarmctl("stop", "web", "shop_api", "nothing")
    assert result.out == "web\n"
    assert [hint.split()[1] for hint in hints_in(result)] == ["shop_api"]


def test_a_command_that_succeeds_asks_no_manager(swarmctl: Run, script: Script) -> None:
    assert swarmctl("restart", "web") == Result(0, "web\n", "")
    assert swarmctl("rm", "--force", "shop_api") == Result(0, "", "No such container: shop_api\n")
    assert script.requests == []


def test_a_forced_removal_gets_its_hint_on_a_terminal(swarmctl: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda *_: True)
    result = swarmctl("rm", "--force", "shop_api")
    assert result.code == 0 and "service rm shop_api`" in result.err


@pytest.mark.parametrize("refusal", [PermissionDenied("not for members"), InvalidArgument("choose with --node")])
def test_a_user_who_reaches_no_container_gets_the_hint(swarmctl: Run, host: Mock, refusal: SwarmError) -> None:
    host.call.side_effect = refusal
    result = swarmctl("restart", "shop_api")
    assert result.code == refusal.exit_code and "service restart shop_api`" in result.err


def test_ps_outside_the_swarm_points_to_the_services(swarmctl: Run, host: Mock) -> None:
    host.call.side_effect = InvalidArgument("choose with --node")
    result = swarmctl("ps")
    assert result.code == 2 and result.err.startswith("Error: choose with --node\nHint: ")


def test_stats_does_not_blame_the_names_that_it_takes(swarmctl: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def look(_method: Any, request: LookRequest, **_: Any) -> LookResponse:
        if "nothing" in request.references:
            raise NotFound("the manager's sentence")
        return LookResponse()

    monkeypatch.setattr(Session, "inside", lambda _: Mock(call=look))
    result = swarmctl("stats", "--no-stream", "shop", "shop_api", "nothing")
    assert result.code == 3 and 'no container, service, task or stack "nothing"' in result.err
    assert hints_in(result) == []


@pytest.mark.parametrize("failure", [Unavailable("no quorum"), PermissionDenied("not for you")])
def test_a_failed_lookup_leaves_only_the_error(swarmctl: Run, script: Script, failure: SwarmError) -> None:
    script.answers["ListServices"] = failure
    assert swarmctl("port", "shop_api") == Result(3, "", "Error: No such container: shop_api\n")
    assert len(script.asked("ListServices")) == 1


def test_a_worker_has_no_hints(
    script: Script, serve: Callable[..., Served], capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"unix://{serve(script, control=False, daemon=True).directory}"
    assert [main.run(["-H", address, *words]) for words in (["ps"], ["stop", "shop_api"])] == [0, 3]
    assert (capsys.readouterr().err, script.requests) == ("Error: No such container: shop_api\n", [])


def test_an_empty_ps_points_to_the_services_if_there_are_any(swarmctl: Run, script: Script) -> None:
    result = swarmctl("ps")
    assert hints_in(result) == [
        "Hint: this command is for standalone containers; `swarmctl service ls` lists the services"
    ]
    script.answers["ListServices"] = control.ListServicesResponse()
    assert swarmctl("ps") == Result(0, result.out, "")


@pytest.mark.parametrize("flags", ["--all", "--quiet", "--format json", "--format {{.Names}}", "--filter name=db"])
def test_ps_for_scripts_or_with_rows_asks_no_manager(swarmctl: Run, script: Script, flags: str) -> None:
    result = swarmctl("ps", *flags.split())
    assert (result.code, result.err, script.requests) == (0, "", [])


def test_logs_takes_a_stack_with_the_flags_of_stack_logs(swarmctl: Run, script: Script) -> None:
    script.answers["ServiceLogs"] = [control.LogRecord(task_name="shop_api.1", line=b"hello")]
    flags = "--tail", "5", "--all", "--raw", "shop"
    assert swarmctl("logs", *flags) == swarmctl("stack", "logs", *flags) == Result(0, "hello\n", "")
    short, long = script.asked("ServiceLogs")
    assert short == long


def test_logs_prefers_a_service_to_a_stack_of_its_name(swarmctl: Run, script: Script, host: Mock) -> None:
    host.call.side_effect = NoSuchContainer("No such container: web")
    script.answers["ServiceLogs"] = []
    assert swarmctl("logs", "web").code == 0
    assert (script.only("ServiceLogs").reference, list(script.only("ServiceLogs").filters)) == ("web", [])


def test_a_miss_of_logs_names_each_kind_and_guesses_the_service(swarmctl: Run) -> None:
    result = swarmctl("logs", "api")
    assert result.code == 3 and 'there is no container, service, task or stack "api"' in result.err
    assert hints_in(result) == [
        "Hint: the service's full name is shop_api; `swarmctl logs shop_api` shows the service's logs"
    ]


def test_completion_offers_stacks(script: Script, serve: Callable[..., Served]) -> None:
    context = typer.Context(main.root_command())
    context.params = {"host": f"unix://{serve(script).control_socket}"}
    assert completion.containers_services_and_stacks(context, "sh") == ["shop", "shop_api", "shop_migrate"]
