"""Completes names of objects, labs and hosts in the user's shell.

Names of objects come from the replica of any manager, because this is quick. Errors are never shown."""

import shlex
from typing import Any
lazy from collections.abc import Callable, Iterable

import typer
lazy from swarm.basics.names import STACK_LABEL
lazy from swarm.basics.packing import unpacked
lazy from swarm.v1.containers_pb2 import ListContainersRequest
lazy from swarm.v1.control_pb2 import ListRequest
lazy from swarm.v1.plugins_pb2 import ListPluginsRequest

from orchestrator.client import target
from orchestrator.client.labs import described, implied, read_hosts
from orchestrator.client.target import Target
lazy from orchestrator.cli.container_host import ContainerHost
lazy from orchestrator.client.session import Session

COMPLETION_TIMEOUT = 1.0  # seconds; short, because the user waits after pressing the tab key
_IN_SERVICE_SPEC: dict[str, Callable[[Any], str]] = {
    "service": lambda spec: spec.name,
    "stack": lambda spec: spec.labels.get(STACK_LABEL, ""),
    "image": lambda spec: spec.task.container.image,
}


def names_of(kind: str) -> Callable[[typer.Context, str], list[str]]:
    """Completes the names of one kind of objects."""

    def complete(ctx: typer.Context, incomplete: str) -> list[str]:
        return _found(ctx, incomplete, lambda client: _names(client, kind))

    return complete


def plugins(ctx: typer.Context, incomplete: str) -> list[str]:
    def names(client: Session) -> list[str]:
        found = client.control().call(lambda stub: stub.ListPlugins, ListPluginsRequest(), timeout=COMPLETION_TIMEOUT)
        return [summary.plugin.spec.name for summary in found.plugins]

    return _found(ctx, incomplete, names)


def contexts(incomplete: str) -> list[str]:
    """The names of the user's contexts."""
    from orchestrator.client.contexts import names

    return [name for name in names() if name.startswith(incomplete)]


def labs(incomplete: str) -> list[str]:
    return [name for name in described(target.LAB_DIRECTORY) if name.startswith(incomplete)]


def hosts(ctx: typer.Context, incomplete: str) -> list[str]:
    """The hosts of the lab that the command line names so far, or of the default lab."""
    try:
        lab = ctx.find_root().params.get("lab") or implied(target.LAB_DIRECTORY) or ""
        names = [str(host.get("name")) for host in read_hosts(lab, target.LAB_DIRECTORY)]
    except Exception:  # noqa: BLE001 – as in `_found`
        return []
    return sorted(name for name in names if name.startswith(incomplete))


def containers(ctx: typer.Context, incomplete: str) -> list[str]:
    """The standalone containers on the node that the command line names so far."""

    def names(client: Session) -> list[str]:
        host = ContainerHost(client, ctx.params.get("node") or "")
        response = host.containers.call(lambda stub: stub.List, ListContainersRequest(), timeout=COMPLETION_TIMEOUT)
        return [each.name for each in response.containers]

    return _found(ctx, incomplete, names)


def containers_and_services(ctx: typer.Context, incomplete: str) -> list[str]:
    return sorted({*containers(ctx, incomplete), *names_of("service")(ctx, incomplete)})


def containers_services_and_stacks(ctx: typer.Context, incomplete: str) -> list[str]:
    return sorted({*containers_and_services(ctx, incomplete), *names_of("stack")(ctx, incomplete)})


def _names(client: Session, kind: str) -> Iterable[str]:
    """The names of one kind that the shell can complete.

    `image`: the images of the cluster's services. `constraint`: the constraints that at least one node meets now."""

    def first_page(method: Callable[[Any], Any], kind: str = "") -> Any:
        return client.control(stale=True).call(method, ListRequest(kind=kind), timeout=COMPLETION_TIMEOUT)

    match kind:
        case "service" | "stack" | "image":
            services = first_page(lambda stub: stub.ListServices).services
            return {_IN_SERVICE_SPEC[kind](summary.service.spec) for summary in services} - {""}
        case "node":
            nodes = first_page(lambda stub: stub.ListNodes).nodes
            return [node.spec.name or node.description.hostname or node.id for node in nodes]
        case "constraint":
            constraints = {"node.role==manager", "node.role==worker"}
            for node in first_page(lambda stub: stub.ListNodes).nodes:
                constraints.add(f"node.hostname=={node.description.hostname}")
                constraints.update(f"node.labels.{key}=={value}" for key, value in node.spec.labels.items())
            return constraints
        case "network":
            return [network.spec.name for network in first_page(lambda stub: stub.ListNetworks).networks]
        case _:
            objects: list[Any] = [unpacked(one) for one in first_page(lambda stub: stub.ListObjects, kind).objects]
            return [obj.spec.name for obj in objects]


def _found(ctx: typer.Context, incomplete: str, fetch: Callable[[Session], Iterable[str]]) -> list[str]:
    """The fetched names that complete the word.

    It offers only names that need no quotes, because bash inserts them as they are."""
    try:
        chosen = ctx.find_root().params
        target = Target(
            **{name: chosen.get(name) for name in ("host", "tls", "lab", "node")}, context=chosen.get("named")
        )
        client = Session(target.find(), failover_timeout=COMPLETION_TIMEOUT)
        try:
            return sorted(name for name in fetch(client) if name.startswith(incomplete) and shlex.quote(name) == name)
        finally:
            client.close()
    except Exception:  # noqa: BLE001 – a message would garble the user's command line
        return []
