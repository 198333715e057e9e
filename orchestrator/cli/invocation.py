"""Helpers for all commands: the session, common arguments, and actions on several objects."""

from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any

import typer
from swarm.basics.errors import InvalidArgument, SwarmError
lazy from swarm.v1.control_pb2 import Filter, Replica
lazy from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.client import labs
from orchestrator.client.target import Target
lazy from orchestrator.client.caller import Caller
lazy from orchestrator.client.session import Session

type Managers = Caller[ControlStub]

Service = Annotated[
    str, typer.Argument(metavar="SERVICE", help="Name or id", autocompletion=completion.names_of("service"))
]
Services = Annotated[
    list[str], typer.Argument(metavar="SERVICE…", help="Names or ids", autocompletion=completion.names_of("service"))
]
Node = Annotated[str, typer.Argument(metavar="NODE", help="Name or id", autocompletion=completion.names_of("node"))]
Nodes = Annotated[
    list[str], typer.Argument(metavar="NODE…", help="Names or ids", autocompletion=completion.names_of("node"))
]
NodesOrAll = Annotated[
    list[str] | None,
    typer.Argument(metavar="[NODE]…", help="Names or ids; default: all", autocompletion=completion.names_of("node")),
]
Networks = Annotated[
    list[str], typer.Argument(metavar="NETWORK…", help="Names or ids", autocompletion=completion.names_of("network"))
]
OnNode = Annotated[
    str,
    typer.Option(
        "--node", metavar="NODE", help="Node of the container (default: this host)",
        autocompletion=completion.names_of("node"),
    ),
]  # fmt: skip
Container = Annotated[str, typer.Argument(metavar="CONTAINER", help="Name or id", autocompletion=completion.containers)]
Containers = Annotated[
    list[str], typer.Argument(metavar="CONTAINER…", help="Names or ids", autocompletion=completion.containers)
]
ContainerOrTask = Annotated[
    str,
    typer.Argument(
        metavar="CONTAINER|SERVICE|TASK", help="Name or id", autocompletion=completion.containers_and_services
    ),
]
StackOrContainer = Annotated[
    str,
    typer.Argument(
        metavar="STACK|SERVICE|TASK|CONTAINER",
        help="Name or id",
        autocompletion=completion.containers_services_and_stacks,
    ),
]
DetachKeys = Annotated[str, typer.Option("--detach-keys", metavar="KEYS", help="Key sequence for detaching")]
DETACH_KEYS = "ctrl-p,ctrl-q"
JsonFormat = Annotated[str, typer.Option("--format", "-f", metavar="json|TEMPLATE", help="Output format")]
InspectFormat = Annotated[str, typer.Option("--format", "-f", metavar="full|json|TEMPLATE", help="Output format")]
NoConfirmation = Annotated[bool, typer.Option("--force", "-f", help="Do not ask for confirmation")]
FilterFlag = Annotated[
    list[str] | None,
    typer.Option("--filter", "-f", metavar="KEY=VALUE", help="Show only what matches; may be repeated"),
]
PruneFilterFlag = Annotated[  # without -f, which means --force here
    list[str] | None,
    typer.Option("--filter", metavar="KEY=VALUE", help="Remove only what matches; may be repeated"),
]


def session(context: typer.Context) -> Session:
    """The session for the command's global options. It closes when the command ends."""
    client = new_session(context)
    context.call_on_close(client.close)
    return client


def new_session(context: typer.Context) -> Session:
    """Opens a session with the command's target. Unlike that of `session`, the caller closes it."""
    target = context.find_root().obj
    endpoints = (target if isinstance(target, Target) else Target()).find()
    labs.in_use.set(endpoints.lab)
    return Session(endpoints, on_retry=output.waiting)


def reading(context: typer.Context, stale: bool) -> Managers:
    """Returns the caller for a command that only reads. With `stale`, the command ends with a note on how old the
    response may be."""
    managers = session(context).control(stale=stale)
    if stale:
        context.call_on_close(lambda: _note_replica(managers.replica))
    return managers


def _note_replica(replica: Replica | None) -> None:
    if replica is None:
        return
    age = "may be a moment behind" if replica.leader_id else "knows no leader: later changes may be missing"
    output.note(f"Read at index {replica.index} from the replica of manager {replica.node_id}, which {age}.")


def filters(words: Iterable[str] | None) -> list[Filter]:
    """Parses filters: `label=a=b` has the key `label` and the value `a=b`. Raises a usage error if there is no `=`."""
    found = []
    for word in words or ():
        key, equals, value = word.partition("=")
        if not key or not equals:
            raise typer.BadParameter(f"{word!r} is not KEY=VALUE, as in name=web", param_hint="'--filter'")
        found.append(Filter(key=key, value=value))
    return found


def one_of[T](known: Mapping[str, T], word: str, flag: str) -> T:
    """The value of a flag's word. Raises InvalidArgument."""
    if word not in known:
        raise InvalidArgument(f"{flag} {word!r} is not known; write one of {', '.join(known)}")
    return known[word]


class FailedForSome(typer.Exit):
    """Ends a command that has printed an error for each of these references. The exit code is that of the first error."""

    def __init__(self, errors: Mapping[str, SwarmError]) -> None:
        super().__init__(next(iter(errors.values())).exit_code)
        self.errors = errors


def for_each(references: Iterable[str], action: Callable[[str], None]) -> None:
    """Calls `action` for each reference, and continues after errors. Then exits with the exit code of the first error."""
    errors: dict[str, SwarmError] = {}
    for reference in references:
        try:
            action(reference)
        except SwarmError as error:
            output.alert("Error", str(error))
            errors.setdefault(reference, error)
    if errors:
        raise FailedForSome(errors) from next(iter(errors.values()))


def inspect_each[T](
    references: Iterable[str],
    get: Callable[[str], T],
    *,
    document: Callable[[T], Any],
    pretty: Callable[[T], Iterable[str]] | None = None,
    form: str = "full",
) -> None:
    """Prints our fields of the objects as a JSON array, as text, or by a template.

    Prints an error for each one that is not found."""
    found: list[T] = []
    try:
        for_each(references, lambda reference: found.append(get(reference)))
    finally:
        if "{{" in form:
            for one in found:
                output.print_document(form, document(one))
        elif pretty is None:
            output.print_json([document(one) for one in found])
        else:
            for number, one in enumerate(found):
                if number:
                    output.line()
                for text in pretty(one):
                    output.line(text)
