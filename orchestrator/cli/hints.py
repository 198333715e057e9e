"""Names the right command if a command for containers gets the name of a service or a stack.

A hint follows the error on stderr, and leaves the exit code alone. Only after such an error does the command ask a manager for
the services, which lists those that the user may see. Without a manager that responds at once, there is no hint.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

import typer
lazy from swarm.basics.errors import InvalidArgument, NoSuchContainer, NotFound, PermissionDenied, SwarmError
lazy from swarm.basics.names import STACK_LABEL, some_of
lazy from swarm.identity.authorization import is_team_member
lazy from swarm.v1.control_pb2 import ListRequest, ServiceSummary

lazy from orchestrator.cli.formatting import output
lazy from orchestrator.cli.invocation import FailedForSome, new_session
lazy from orchestrator.client.calls import listed
lazy from orchestrator.client.session import Session

LOOKUP_TIMEOUT = 2.0  # seconds; the user already has the error, and waits for the prompt
MAX_LISTED = 5  # services of a stack in one hint


class Advice(NamedTuple):
    """A command line with `{}` in the place of the name, and what it does."""

    line: str
    effect: str


_START = Advice("service start {}", "starts the service")
_STOP = Advice("service stop {}", "stops the service's tasks")
_COPY = Advice("cp {}:PATH .", "copies files from one of the service's tasks")
# The commands that take a service, unless `--node` limits them to the standalone containers of one node.
_TAKE_SERVICES = {
    "logs": Advice("logs {}", "shows the service's logs"),
    "stats": Advice("stats {}", "shows the service's resource usage"),
    "top": Advice("top {}", "shows the service's processes"),
    "exec": Advice("exec {} COMMAND", "runs a command in one of the service's tasks"),
    "debug": Advice("debug {}", "opens a shell in one of the service's tasks"),
    "attach": Advice("attach {}", "attaches to one of the service's tasks"),
    "port-forward": Advice("port-forward {} PORT", "forwards a port to one of the service's tasks"),
    "cp": _COPY,
}
FOR_SERVICES = {
    "start": _START,
    "unpause": _START,
    "stop": _STOP,
    "kill": _STOP,
    "pause": _STOP,
    "restart": Advice("service restart {}", "replaces the service's tasks"),
    "rm": Advice("service rm {}", "removes the service"),
    "update": Advice("service update {} FLAGS", "changes the service, with flags such as --limit-memory"),
    "rename": Advice("service inspect --pretty {}", "shows the settings for a new service; a service keeps its name"),
    "inspect": Advice("service inspect {}", "shows the service's details"),
    "port": Advice("service inspect --pretty {}", "shows the service's ports"),
    "wait": Advice("service ps {}", "shows whether the service's tasks have exited"),
    "diff": Advice("service history {}", "shows how the service has changed"),
    "commit": _COPY,
    "export": _COPY,
    **_TAKE_SERVICES,
}
# For every other command, the user chooses one of the stack's services. An example could be the database, and get pasted.
FOR_STACKS = {
    "rm": Advice("stack rm {}", "removes the stack"),
    "inspect": Advice("stack services {}", "lists its services"),
    "port": Advice("stack services {}", "shows the ports of its services"),
    "wait": Advice("stack ps {}", "shows whether its tasks have exited"),
    "diff": Advice("stack diff {}", "compares it with its Compose files"),
    "logs": Advice("logs {}", "shows its logs"),
    "stats": Advice("stats {}", "shows its resource usage"),
    "top": Advice("top {}", "shows its processes"),
}


def invoke_with_hints(invoke: Callable[[typer.Context], Any], context: typer.Context) -> Any:
    """Runs a command for containers, and adds the hints to its errors."""
    try:
        return invoke(context)
    except FailedForSome as failure:  # the errors are printed already
        print_hints(context, failure.errors)
        raise
    except SwarmError as error:
        for hint in _find_hints(context, dict.fromkeys(_typed_names(context), error)):
            error.add_note(hint)
        raise


def print_hints(context: typer.Context, errors: Mapping[str, SwarmError]) -> None:
    """Prints the hints for the names with which the command has failed."""
    for hint in _find_hints(context, errors):
        output.note(hint)


def find_services_hint(context: typer.Context) -> str:
    """The hint for a user whom `ps` shows nothing. Empty if the swarm has no services."""

    def has_services(client: Session) -> bool:
        managers, request = client.control(stale=True), ListRequest(page_size=1)
        return bool(managers.call(lambda stub: stub.ListServices, request, timeout=LOOKUP_TIMEOUT).services)

    if not _ask_managers(context, has_services):
        return ""
    return f"Hint: this command is for standalone containers; `{_program(context)} service ls` lists the services"


def print_debug_hint(context: typer.Context, target: str, node: str) -> None:
    """Explains how to get a shell in an image that lacks the command. Members of teams may not use `debug`."""
    if _ask_managers(context, lambda client: is_team_member(client.peer())):
        return
    line = shlex.join(["debug", *(["--node", node] if node else []), target])
    output.note(f"Hint: `{_program(context)} {line}` opens a shell there, with the tools of the host")


def _typed_names(context: typer.Context) -> list[str]:
    """The names of containers on the command line."""
    arguments = [context.params[each.name] for each in context.command.params if each.param_type_name == "argument"]
    if context.command.name == "cp":
        return [word.partition(":")[0] for word in arguments if ":" in word]
    return [name for first in arguments[:1] if first for name in ([first] if isinstance(first, str) else first)]


def _find_hints(context: typer.Context, errors: Mapping[str, SwarmError]) -> list[str]:
    command = context.command.name or ""
    missed = {name: error for name, error in errors.items() if _is_miss(command, error)}
    if command not in FOR_SERVICES or not missed:
        return []
    services = _ask_managers(context, _list_services) or []
    hints = (_choose_hint(_program(context), command, name, error, services) for name, error in missed.items())
    return [f"Hint: {hint}" for hint in hints if hint]


def _is_miss(command: str, error: SwarmError) -> bool:
    """Whether the error may mean that the name is no container.

    Some users get another error for every standalone container: members of teams are refused, and a client outside the swarm
    must choose a node."""
    if command in _TAKE_SERVICES:
        return isinstance(error, NotFound)
    return isinstance(error, NotFound | PermissionDenied | InvalidArgument)


def _choose_hint(program: str, command: str, name: str, error: SwarmError, services: Sequence[ServiceSummary]) -> str:
    """Says what the name is, and which command takes it. Empty if it is no service or stack, or if this command takes it."""

    def advise(advice: Advice, subject: str) -> str:
        return f"`{program} {advice.line.format(shlex.quote(subject))}` {advice.effect}"

    has_searched_swarm = command in _TAKE_SERVICES and not isinstance(error, NoSuchContainer)
    stack_of = {each.service.spec.name: each.service.spec.labels.get(STACK_LABEL) for each in services}
    service = name if name in stack_of else name.partition(".")[0]  # `web.1` is a task of `web`
    if service in stack_of:
        return "" if has_searched_swarm else f"{service} is a service; {advise(FOR_SERVICES[command], service)}"
    if members := [service for service, stack in stack_of.items() if stack == name]:
        if command in FOR_STACKS:
            return "" if has_searched_swarm else f"{name} is a stack; {advise(FOR_STACKS[command], name)}"
        choice = some_of(sorted(members), MAX_LISTED)
        return f"{name} is a stack with the services {choice}; {advise(FOR_SERVICES[command], 'SERVICE')}"
    if full_names := sorted(service for service, stack in stack_of.items() if stack and service == f"{stack}_{name}"):
        choice = " or ".join(full_names[:MAX_LISTED])
        return f"the service's full name is {choice}; {advise(FOR_SERVICES[command], full_names[0])}"
    return ""


def _program(context: typer.Context) -> str:
    """`swarmctl` with the global options of this command line, so that a hinted command reaches the same swarm."""
    root, words = context.find_root(), ["swarmctl"]
    for option in root.command.params:
        source = root.get_parameter_source(option.name or "")
        if source is not None and source.name == "COMMANDLINE":
            words += [option.opts[0], root.params[option.name or ""]]
    return shlex.join(words)


def _list_services(client: Session) -> list[ServiceSummary]:
    pages = listed(client.control(stale=True), lambda stub: stub.ListServices, timeout=LOOKUP_TIMEOUT)
    return [summary for page in pages for summary in page.services if not summary.service.removing]


def _ask_managers[T](context: typer.Context, question: Callable[[Session], T]) -> T | None:
    """The answer, or None if no manager gives it at the first attempt."""
    with suppress(SwarmError), closing(new_session(context).without_retries()) as client:
        if client.has_managers:
            return question(client)
    return None
