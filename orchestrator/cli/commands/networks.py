"""`swarmctl network create | ls | inspect | rm | prune | connect | disconnect`."""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, NotFound
from swarm.network.mesh import ENCRYPTED_OPTION
from swarm.specs.networking.networks import set_options
from swarm.specs.networking.options import bridge_warnings, overlay_warnings
from swarm.specs.syntax.fields import assignments, labels
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import completion
from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import InspectOptions, SwarmListOptions
from orchestrator.cli.formatting.pretty import network_lines
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import (
    Container,
    FilterFlag,
    Managers,
    Networks,
    NoConfirmation,
    OnNode,
    PruneFilterFlag,
    filters,
    for_each,
    inspect_each,
    reading,
    session,
)
from orchestrator.cli.objects import bridges
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import list_networks
from orchestrator.wording import words

LEAVE_POLL = 0.25  # seconds between two looks at a network that tasks are leaving
Network = Annotated[
    str, typer.Argument(metavar="NETWORK", help="Name or id", autocompletion=completion.names_of("network"))
]
COLUMNS = ("NETWORK ID", "NAME", "DRIVER", "SCOPE", "SUBNET", "ENCRYPTED")


@dataclass
class NetworkFlags:
    """The flags of `network create`."""

    driver: Annotated[
        str,
        typer.Option(
            "--driver", "-d", metavar="overlay|bridge", help="bridge: for the standalone containers of one host"
        ),
    ] = "overlay"
    node: OnNode = ""
    subnet: Annotated[
        list[str] | None, typer.Option("--subnet", metavar="CIDR", help="Default: chosen from the swarm's pools")
    ] = None
    gateway: Annotated[
        list[str] | None, typer.Option("--gateway", metavar="ADDRESS", help="Default: the subnet's first address")
    ] = None
    ip_range: Annotated[
        list[str] | None,
        typer.Option("--ip-range", metavar="CIDR", help="Allocate addresses from this part of the subnet"),
    ] = None
    aux_address: Annotated[
        list[str] | None, typer.Option("--aux-address", metavar="NAME=ADDRESS", help="Never allocate this address")
    ] = None
    internal: Annotated[bool, typer.Option("--internal", help="No access to external networks")] = False
    attachable: Annotated[bool, typer.Option("--attachable", help="Let standalone containers attach")] = False
    ingress: Annotated[bool, typer.Option("--ingress", help="Create the ingress network for published ports")] = False
    label: Annotated[list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Label")] = None
    opt: Annotated[
        list[str] | None, typer.Option("--opt", "-o", metavar="KEY[=VALUE]", help="Driver option: encrypted, mtu=BYTES")
    ] = None
    scope: Annotated[str, typer.Option("--scope", metavar="swarm", help="Accepted for compatibility")] = "swarm"


@takes(NetworkFlags)
def create(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NETWORK", help="Name")],
    *,
    options: NetworkFlags,
) -> None:
    """Create an overlay network, or a bridge network of one host."""
    if options.driver == bridges.BRIDGE:
        given = labels(options.opt or (), "--opt")
        if ENCRYPTED_OPTION in given:
            raise InvalidArgument(f"--opt {ENCRYPTED_OPTION} is for overlay networks; a bridge stays on one host")
        host = ContainerHost(session(context), options.node)
        output.line(bridges.create(host, new_spec(name, replace(options, opt=None)), given))
        show_warnings(bridge_warnings(given))
        return
    request = control.CreateNetworkRequest(spec=new_spec(name, options))
    response = session(context).control().call(lambda stub: stub.CreateNetwork, request)
    output.line(response.network.id)
    show_warnings(overlay_warnings(request.spec.options))


def new_spec(name: str, options: NetworkFlags) -> types.NetworkSpec:
    """The spec that the flags describe. Raises InvalidArgument."""
    for flag, values in (
        ("--subnet", options.subnet),
        ("--gateway", options.gateway),
        ("--ip-range", options.ip_range),
    ):
        if len(values or ()) > 1:
            raise InvalidArgument(f"{flag} was given {len(values or ())} times: a network has one subnet; give it once")
    if options.scope != "swarm":
        raise InvalidArgument(f"--scope {options.scope!r}: networks reach over the whole swarm; leave the flag out")
    spec = types.NetworkSpec(
        name=name,
        labels=labels(options.label or (), "--label"),
        driver=options.driver,
        subnet=(options.subnet or [""])[0],
        gateway=(options.gateway or [""])[0],
        ip_range=(options.ip_range or [""])[0],
        aux_addresses=assignments(options.aux_address or (), "--aux-address"),
        internal=options.internal,
        attachable=options.attachable,
        ingress=options.ingress,
    )
    set_options(spec, labels(options.opt or (), "--opt"))
    return spec


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, node: OnNode = "", options: SwarmListOptions) -> None:
    """List the networks of the swarm and of this host, or only those of a node."""
    wanted, client = filters(filter_), session(context)
    alone = bool(node) or not client.has_managers
    found = [] if alone else list_networks(reading(context, options.stale), wanted)
    local = {each.id: each for each in bridges.networks(ContainerHost(client, node), wanted, alone=alone)}
    found += map(bridges.as_network, local.values())

    def fields(network: types.Network) -> Mapping[str, Any]:
        if network.id in local:
            return docker_rows.network(docker_objects.local_network(local[network.id], network))
        return docker_rows.network(docker_objects.network(control.GetNetworkResponse(network=network)))

    output.print_list(
        options,
        COLUMNS,
        sorted(found, key=lambda network: network.spec.name),
        row=lambda network: [
            words.short_id(network.id, options.no_trunc),
            Cell(network.spec.name, "bold"),
            network.spec.driver or "overlay",
            _scope(network),
            network.subnet or network.spec.subnet,
            "yes" if network.encrypted else "no",
        ],
        identity=lambda network: words.short_id(network.id, options.no_trunc),
        document=as_json,
        fields=fields,
    )


def _scope(network: types.Network) -> str:
    return "swarm" if network.spec.driver in ("", "overlay") else "local"


@takes(InspectOptions)
def inspect(context: typer.Context, networks: Networks, *, node: OnNode = "", options: InspectOptions) -> None:
    """Show details of networks."""
    if options.is_dockers:
        inspect_like_docker(context, "network", networks, options.format, node=node, stale=options.stale)
        return
    host = ContainerHost(session(context), node)

    def get(reference: str) -> control.GetNetworkResponse:
        request = control.GetRequest(reference=reference)
        return bridges.in_swarm_or_on_host(
            host,
            reference,
            lambda: reading(context, options.stale).call(lambda stub: stub.GetNetwork, request),
            lambda: control.GetNetworkResponse(network=bridges.as_network(bridges.find(host, reference))),
        )

    pretty = network_lines if options.pretty else None
    inspect_each(networks, get, document=_document, pretty=pretty)


def _document(response: control.GetNetworkResponse) -> dict[str, Any]:
    """The network, and its subnet also where Docker has it."""
    subnet = {"subnet": response.network.subnet, "gateway": response.network.gateway}
    return {**as_json(response), "scope": _scope(response.network), "ipam": {"driver": "default", "config": [subnet]}}


def rm(
    context: typer.Context,
    networks: Networks,
    force: Annotated[bool, typer.Option("--force", "-f", help="No error if there is no such network")] = False,
    *,
    node: OnNode = "",
) -> None:
    """Remove networks.

    It waits for the tasks of removed services to leave them.
    """
    client = session(context)
    host = ContainerHost(client, node)

    def remove(reference: str) -> None:
        try:
            bridges.in_swarm_or_on_host(
                host,
                reference,
                lambda: _remove_when_left(client.control(), reference),
                lambda: bridges.remove(host, reference),
            )
        except NotFound:
            if not force:
                raise
            return
        output.line(reference)

    for_each(networks, remove)


def _remove_when_left(managers: Managers, reference: str) -> None:
    def remove() -> None:
        managers.call(lambda stub: stub.RemoveNetwork, control.RemoveRequest(reference=reference))

    def time_to_leave() -> float:
        found = managers.call(lambda stub: stub.GetNetwork, control.GetRequest(reference=reference))
        return seconds_of(found.leave_timeout)

    with suppress(InUse):
        return remove()
    began = time.monotonic()
    if time_to_leave():
        output.note(f"Waiting for the last tasks to leave network {reference}")
    while time.monotonic() - began < time_to_leave():
        time.sleep(LEAVE_POLL)
    return remove()


def prune(
    context: typer.Context,
    filter_: PruneFilterFlag = None,
    force: NoConfirmation = False,
) -> None:
    """Remove the networks that no service uses."""
    managers = session(context).control()
    names = {network.id: network.spec.name for network in list_networks(managers, filters(filter_))}
    if not force:
        typer.confirm("This removes all networks that no service uses. Continue?", abort=True, err=True)

    def remove(network_id: str) -> None:
        with suppress(InUse, NotFound, FailedPrecondition):  # the last one: part of the swarm itself
            managers.call(lambda stub: stub.RemoveNetwork, control.RemoveRequest(reference=network_id))
            output.line(names[network_id])

    for_each(names, remove)


def connect(
    context: typer.Context,
    network: Network,
    container: Container,
    *,
    alias: Annotated[list[str] | None, typer.Option("--alias", metavar="NAME", help="Alias in the network")] = None,
    ip: Annotated[str, typer.Option("--ip", metavar="ADDRESS", help="IPv4 address in the network")] = "",
    link: Annotated[
        list[str] | None, typer.Option("--link", metavar="CONTAINER[:NAME]", help="Name of another container")
    ] = None,
    node: OnNode = "",
) -> None:
    """Connect a standalone container to a network."""
    endpoint = containers.LocalEndpointSpec(network=network, aliases=alias or (), address=ip, links=link or ())
    request = containers.ConnectNetworkRequest(reference=container, endpoint=endpoint)
    ContainerHost(session(context), node).containers.call(lambda stub: stub.Connect, request, timeout=CALL_TIMEOUT)


def disconnect(
    context: typer.Context,
    network: Network,
    container: Container,
    *,
    force: Annotated[bool, typer.Option("--force", "-f", help="Force the disconnect")] = False,
    node: OnNode = "",
) -> None:
    """Disconnect a standalone container from a network."""
    request = containers.DisconnectNetworkRequest(reference=container, network=network, force=force)
    ContainerHost(session(context), node).containers.call(lambda stub: stub.Disconnect, request, timeout=CALL_TIMEOUT)
