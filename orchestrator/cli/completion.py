"""Completes names of objects, labs and hosts in the user's shell.

Names of objects come from the replica of any manager, because this is quick. Errors are never shown."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import typer
from swarm.escaping import is_word

if TYPE_CHECKING:
    from collections.abc import Callable

    from orchestrator.client.session import Session

COMPLETION_TIMEOUT = 1.0  # seconds; short, because the user waits after pressing the tab key


def names_of(kind: str) -> Callable[[typer.Context, str], list[str]]:
    """Completes the names of one kind of objects."""

    def complete(ctx: typer.Context, incomplete: str) -> list[str]:
        return _names(ctx, incomplete, _FETCH.get(kind) or (lambda control: _plain_names(control, kind)))

    return complete


def contexts(incomplete: str) -> list[str]:
    """The names of the user's contexts."""
    from orchestrator.client.contexts import names

    return [name for name in names() if name.startswith(incomplete)]


def labs(incomplete: str) -> list[str]:
    from orchestrator.client import target
    from orchestrator.client.labs import described

    return [name for name in described(target.LAB_DIRECTORY) if name.startswith(incomplete)]


def hosts(ctx: typer.Context, incomplete: str) -> list[str]:
    """The hosts of the lab that the command line names so far, or of the default lab."""
    from orchestrator.client import target
    from orchestrator.client.labs import implied, read_hosts

    try:
        lab = ctx.find_root().params.get("lab") or implied(target.LAB_DIRECTORY) or ""
        names = [str(host.get("name")) for host in read_hosts(lab, target.LAB_DIRECTORY)]
    except Exception:  # noqa: BLE001 – as in `_names`
        return []
    return sorted(name for name in names if name.startswith(incomplete))


def containers(ctx: typer.Context, incomplete: str) -> list[str]:
    """The standalone containers on the node that the command line names so far."""

    def names(client: Session) -> list[str]:
        from swarm.v1.containers_pb2 import ListContainersRequest

        from orchestrator.cli.container_host import ContainerHost

        host = ContainerHost(client, ctx.params.get("node") or "")
        response = host.containers.call(lambda stub: stub.List, ListContainersRequest(), timeout=COMPLETION_TIMEOUT)
        return [each.name for each in response.containers]

    return _found(ctx, incomplete, names)


def containers_and_services(ctx: typer.Context, incomplete: str) -> list[str]:
    return sorted({*containers(ctx, incomplete), *names_of("service")(ctx, incomplete)})


def _service_names(control: Any) -> list[str]:
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListServices, ListRequest(), timeout=COMPLETION_TIMEOUT)
    return [summary.service.spec.name for summary in response.services]


def _node_names(control: Any) -> list[str]:
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListNodes, ListRequest(), timeout=COMPLETION_TIMEOUT)
    return [node.spec.name or node.description.hostname or node.id for node in response.nodes]


def _images(control: Any) -> list[str]:
    """The images of the cluster's services."""
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListServices, ListRequest(), timeout=COMPLETION_TIMEOUT)
    return list({summary.service.spec.task.container.image for summary in response.services})


def _constraints(control: Any) -> list[str]:
    """The constraints that at least one node meets now."""
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListNodes, ListRequest(), timeout=COMPLETION_TIMEOUT)
    found = {"node.role==manager", "node.role==worker"}
    for node in response.nodes:
        found.add(f"node.hostname=={node.description.hostname}")
        found.update(f"node.labels.{key}=={value}" for key, value in node.spec.labels.items())
    return list(found)


def _network_names(control: Any) -> list[str]:
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListNetworks, ListRequest(), timeout=COMPLETION_TIMEOUT)
    return [network.spec.name for network in response.networks]


def _plain_names(control: Any, kind: str) -> list[str]:
    from swarm.packing import unpacked
    from swarm.v1.control_pb2 import ListRequest

    response = control.call(lambda stub: stub.ListObjects, ListRequest(kind=kind), timeout=COMPLETION_TIMEOUT)
    found: list[Any] = [unpacked(one) for one in response.objects]
    return [obj.spec.name for obj in found]


# These have their own functions. All other kinds use the generic calls.
_FETCH = {
    "service": _service_names,
    "node": _node_names,
    "network": _network_names,
    "image": _images,
    "constraint": _constraints,
}


def _names(ctx: typer.Context, incomplete: str, fetch: Callable[[Any], list[str]]) -> list[str]:
    return _found(ctx, incomplete, lambda client: fetch(client.control(stale=True)))


def _found(ctx: typer.Context, incomplete: str, fetch: Callable[[Session], list[str]]) -> list[str]:
    from orchestrator.client.session import Session
    from orchestrator.client.target import Target

    try:
        chosen = ctx.find_root().params
        target = Target(
            **{name: chosen.get(name) for name in ("host", "tls", "lab", "node")}, context=chosen.get("named")
        )
        client = Session(target.find(), failover_timeout=COMPLETION_TIMEOUT)
        try:
            return sorted(name for name in fetch(client) if name.startswith(incomplete) and is_word(name))
        finally:
            client.close()
    except Exception:  # noqa: BLE001 – a message would garble the user's command line
        return []
