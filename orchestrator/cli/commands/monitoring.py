"""`swarmctl monitoring`: runs Prometheus in the swarm, or lets one outside read the metrics."""

import ipaddress
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
)
from swarm.basics.names import MONITORING_PORT, MONITORING_STACK, is_domain
from swarm.identity.authorization import is_team_member
from swarm.network.addresses import join_address, split_address, with_default_port
from swarm.rules.upgrade_routes import check_swarm
from swarm.specs.https.routes import parse_route, show_route
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2 import SetMonitoringRequest, SetMonitoringResponse

from orchestrator.cli.commands.container.port_forward import forward_ports
from orchestrator.cli.commands.files import SECRETS
from orchestrator.cli.commands.stack import removal
from orchestrator.cli.commands.stack.deploy import DeployFlags, deploy_stack
from orchestrator.cli.commands.stack.files import stack_of_text
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import lab_ports
from orchestrator.client.objects import get_node, get_object, get_service, list_services, self_id
from orchestrator.client.stacks.current import of_stack
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.monitoring import settings
from orchestrator.monitoring.stack import (
    ALERTMANAGERS_LABEL,
    CERTIFICATE,
    GRAFANA,
    PROMETHEUS,
    TOKEN,
    are_defaults,
    compose_file,
    retention_of,
)

type _Specs = Mapping[str, types.ServiceSpec]  # of the stack's services, by name


@dataclass
class StackFlags:
    """What the stack contains."""

    image: Annotated[str, typer.Option("--image", metavar="IMAGE", help="Image of Prometheus")] = ""
    domain: Annotated[
        str,
        typer.Option("--domain", metavar="NAME[,OPTION…]", help="Serve Prometheus here, behind the console's login"),
    ] = ""
    grafana: Annotated[bool, typer.Option("--grafana", help="Also run Grafana with the swarm's dashboards")] = False
    grafana_image: Annotated[
        str, typer.Option("--grafana-image", metavar="IMAGE", help="Image of Grafana; implies --grafana")
    ] = ""
    grafana_domain: Annotated[
        str, typer.Option("--grafana-domain", metavar="NAME[,OPTION…]", help="As --domain; implies --grafana")
    ] = ""
    alertmanager: Annotated[
        list[str] | None,
        typer.Option("--alertmanager", metavar="URL", help="Send the alerts to this Alertmanager; can be repeated"),
    ] = None

    @property
    def has_grafana(self) -> bool:
        return bool(self.grafana or self.grafana_image or self.grafana_domain)

    def compose_file(self, deployed: _Specs) -> str:
        """The Compose file of the monitoring stack.

        It keeps the deployed retention, because a shorter one would delete metrics. Raises InvalidArgument."""
        grafana = GRAFANA.chosen(self.grafana_image or GRAFANA.image, self.grafana_domain, "--grafana-domain")
        prometheus = PROMETHEUS.chosen(self.image or PROMETHEUS.image, self.domain, "--domain")
        retention = retention_of(deployed.get(PROMETHEUS.service, types.ServiceSpec()).task.container.args)
        return compose_file(prometheus, grafana if self.has_grafana else None, self.alertmanager or (), retention)


@dataclass
class EnableFlags(StackFlags, WaitFlags):
    pass


@takes(EnableFlags)
def enable(context: typer.Context, *, options: EnableFlags) -> None:
    """Run Prometheus with alert rules for all nodes, as the stack swarm-monitoring.

    It publishes no port. If you run the command again, repeat the flags that you want to keep.
    """
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    deployed = _deployed(managers)
    stack, cluster = stack_of_text(options.compose_file(deployed)), _cluster(managers)
    check_swarm(cluster.feature_level)
    _check_no_own_files(managers, deployed, [spec.name for spec in stack.services])
    if not cluster.spec.console.domain and any(route.login for spec in stack.services for route in spec.routes):
        raise FailedPrecondition(
            "a domain needs the console for its login; run `swarmctl console enable --domain NAME` first"
        )
    access = _set_monitoring(context, enabled=True, scrapes_tasks=True)
    try:
        _write_secret(context, TOKEN, access.token.encode())
        _write_secret(context, CERTIFICATE, access.certificate_pem)
        flags = DeployFlags(detach=options.detach, quiet=options.quiet, wait_timeout=options.wait_timeout)
        deploy_stack(context, stack, flags, is_generated=True)
    except Exception:
        with suppress(SwarmError):  # the first error matters
            if not list_services(managers, [of_stack(MONITORING_STACK)]):
                _remove_secrets(managers)
                _set_monitoring(context, enabled=bool(cluster.monitoring.certificate_pem))
        raise
    console = cluster.spec.console.domain
    output.note(
        f"The dashboards are at https://{lab_ports.with_port(console)}/dashboards"
        if console
        else "To see the dashboards, run: swarmctl dashboard"
    )
    output.note(_way_to("Prometheus", options.domain, "swarmctl monitoring open"))
    if options.has_grafana:
        output.note(_way_to("Grafana", options.grafana_domain, "swarmctl monitoring open --grafana"))


def _check_no_own_files(managers: Managers, deployed: _Specs, replaced: Collection[str]) -> None:
    """Raises FailedPrecondition if one of the `replaced` services has rules or other files that a user has changed."""
    for spec in (deployed[name] for name in replaced if name in deployed):
        files = {
            each.target: get_object(managers, "config", each.name).spec.data for each in spec.task.container.configs
        }
        if not are_defaults(files, spec.labels):
            raise FailedPrecondition(
                f"{spec.name} has rules or settings that differ from the defaults, and this command would replace them; "
                "change your Compose file and deploy it, or first return to the defaults: "
                "swarmctl monitoring config | swarmctl stack deploy -c -"
            )


def _way_to(title: str, route: str, command: str) -> str:
    if not route:
        return f"To see {title}, run: {command}"
    return f"{title} is at https://{lab_ports.with_port(parse_route(route).domain)}"


def disable(context: typer.Context) -> None:
    """Remove the monitoring stack, and revoke the token of every Prometheus. The volumes stay."""
    _set_monitoring(context, enabled=False)
    output.note("The monitoring port is closed, and its token is revoked.")
    try:
        removal.remove_stacks(RemoteTarget(session(context).control(), show_warnings), [MONITORING_STACK])
    finally:  # also if other services still use the network
        _remove_secrets(session(context).control())


@takes(StackFlags)
def config(context: typer.Context, *, options: StackFlags) -> None:
    """Print the Compose file of what is enabled. You can change it, and use `stack deploy`.

    With flags, prints what `monitoring enable` would deploy with these flags.
    """
    deployed: _Specs = {}
    try:
        deployed = _deployed(session(context).control())
    except SwarmError as error:  # the defaults need no swarm
        output.note(f"This file is based on the defaults, because the swarm's settings cannot be read: {error}")
    flags = _enabled_flags(deployed) if options == StackFlags() else options
    sys.stdout.write(flags.compose_file(deployed))


def _deployed(managers: Managers) -> _Specs:
    return {each.spec.name: each.spec for each in list_services(managers, [of_stack(MONITORING_STACK)])}


def _enabled_flags(specs: _Specs) -> StackFlags:
    """The flags that result in the deployed services."""
    prometheus, grafana = (specs.get(each.service, types.ServiceSpec()) for each in (PROMETHEUS, GRAFANA))
    return StackFlags(
        image=prometheus.task.container.image,
        domain=_domain(prometheus),
        grafana_image=grafana.task.container.image,
        grafana_domain=_domain(grafana),
        alertmanager=prometheus.labels.get(ALERTMANAGERS_LABEL, "").split(),
    )


def _domain(spec: types.ServiceSpec) -> str:
    if not spec.routes:
        return ""
    route = deepcopy(spec.routes[0])
    route.ClearField("port")
    return show_route(route)


def open_(
    context: typer.Context,
    *,
    grafana: Annotated[bool, typer.Option("--grafana", help="Open Grafana instead")] = False,
    port: Annotated[
        int | None,
        typer.Option(
            "--port", min=0, max=65535, metavar="PORT", help="Local port; 0 picks one (default: 9090 or 3000)"
        ),
    ] = None,
) -> None:
    """Make Prometheus available to a browser on this machine, until Ctrl-C."""
    program = GRAFANA if grafana else PROMETHEUS
    title = program.name.capitalize()
    try:
        get_service(session(context).control(), program.service)
    except NotFound:
        if is_team_member(session(context).peer()):
            raise PermissionDenied(
                f"members of teams reach {title} only at a domain; an administrator can give it one: "
                f"swarmctl monitoring enable {'--grafana-domain' if grafana else '--domain'} NAME,login=TEAM"
            ) from None
        flag = " --grafana" if grafana else ""
        raise NotFound(f"{title} is not deployed; run `swarmctl monitoring enable{flag}`") from None
    ports = [(program.port if port is None else port, program.port)]
    forward_ports(context, program.service, ports, lambda local, _: f"{title} is at http://{local}/ until Ctrl-C")


def scrape_config(
    context: typer.Context,
    *,
    address: Annotated[
        str,
        typer.Option(
            "--address", metavar="HOST[:PORT]", help="Where Prometheus reaches a manager (default: this one's)"
        ),
    ] = "",
    directory: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="DIR", help="Write files to a new directory, with rules and dashboards"),
    ] = None,
) -> None:
    """Print the settings and the token for a Prometheus outside the swarm.

    Opens the managers' monitoring port if it is closed.
    """
    managers = session(context).control()
    address = _checked_address(address or get_node(managers, self_id(managers)).description.address)
    if directory is not None and (directory.exists() or not directory.parent.is_dir()):
        raise InvalidArgument(f"--output {directory}: name a new directory inside an existing one")
    access = _set_monitoring(context, enabled=True)
    credentials = access.token, access.certificate_pem.decode()
    if directory is None:
        job = settings.nodes_job(address, settings.access_inline(*credentials))
        sys.stdout.write(settings.as_yaml({"scrape_configs": [job]}))
    else:
        directory.mkdir(0o700)
        for name, content in settings.outside_files(address, *credentials).items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(content, "utf-8")
            output.line(str(directory / name))
    output.note(f"The token lets its holder read all metrics at {address}.")
    if _cluster(managers).spec.firewall:
        output.note("Admit Prometheus's host with: swarmctl swarm update --allow-from ADDRESS")


def _checked_address(text: str) -> str:
    """Parses `--address` into HOST:PORT. Raises InvalidArgument."""
    with suppress(InvalidArgument, ValueError):
        host, port = split_address(with_default_port(text, MONITORING_PORT))
        return join_address(host if is_domain(host) else str(ipaddress.ip_address(host)), port)
    raise InvalidArgument(f"--address {text!r} is not HOST[:PORT]; write a manager's name or IP address")


def _cluster(managers: Managers) -> types.Cluster:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster


def _set_monitoring(context: typer.Context, *, enabled: bool, scrapes_tasks: bool = False) -> SetMonitoringResponse:
    request = SetMonitoringRequest(enabled=enabled, scrapes_tasks=scrapes_tasks)
    return session(context).overview().call(lambda stub: stub.SetMonitoring, request)


def _write_secret(context: typer.Context, name: str, content: bytes) -> None:
    spec = types.FileSpec(data=content)
    try:
        SECRETS.new(context, name, NewFlags(), spec)
    except AlreadyExists:
        SECRETS.change(session(context).control(), name, lambda stored: stored.MergeFrom(spec))


def _remove_secrets(managers: Managers) -> None:
    for name in (TOKEN, CERTIFICATE):
        with suppress(NotFound):
            managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind="secret", reference=name))
