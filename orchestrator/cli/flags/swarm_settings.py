"""The flags and helpers that the `swarm` commands share: addresses, the swarm's settings and the unlock key."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.specs.networking.firewall import parse_source
from swarm.specs.syntax import quantities
from swarm.specs.syntax.fields import labels
from swarm.specs.syntax.removals import Warn, check_subnet_removals, no_match, remove_keys
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.flags.acme import AcmeFlags
from orchestrator.cli.flags.encryption import EncryptionFlags
from orchestrator.cli.flags.proxies import ProxyFlags
from orchestrator.cli.flags.text_files import read_line
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.client.calls import retry_conflicts
from orchestrator.client.session import Session

_MAX_UINT32 = 2**32 - 1


Advertise = Annotated[
    str,
    typer.Option(
        "--advertise-addr",
        metavar="IP[:PORT]",
        help="Address that other nodes use (default: of the interface that routes to them)",
    ),
]


DataPath = Annotated[
    str,
    typer.Option(
        "--data-path-addr",
        metavar="IP|INTERFACE",
        help="Address for the traffic of containers between hosts (default: the advertised one)",
    ),
]


Listen = Annotated[str, typer.Option("--listen-addr", metavar="IP", help="Address to listen on (default: 0.0.0.0)")]


@dataclass
class ClusterFlags(AcmeFlags, ProxyFlags, EncryptionFlags):
    """The settings of the swarm itself, of `swarm init` and `swarm update`."""

    cert_expiry: Annotated[
        str | None,
        typer.Option("--cert-expiry", metavar="DURATION", help="Validity of nodes' certificates (default 90d)"),
    ] = None
    dispatcher_heartbeat: Annotated[
        str | None,
        typer.Option(
            "--dispatcher-heartbeat",
            metavar="DURATION",
            help="Heartbeat interval (default: depends on the swarm's size)",
        ),
    ] = None
    task_history_limit: Annotated[
        str | None,
        typer.Option("--task-history-limit", metavar="N", help="Stopped tasks kept for each slot (default 5)"),
    ] = None
    default_registry: Annotated[
        str | None, typer.Option("--default-registry", metavar="HOST:PORT", help="Registry for image names without one")
    ] = None
    remote_snapshots: Annotated[
        bool | None,
        typer.Option(
            "--remote-snapshots/--no-remote-snapshots",
            help="Whether administrators may save snapshots from other hosts than managers (default no)",
        ),
    ] = None
    safe_updates: Annotated[
        bool | None,
        typer.Option(
            "--safe-updates/--no-safe-updates",
            help="Whether services roll back and start first by default (on in new swarms)",
        ),
    ] = None
    team_limits: Annotated[
        bool | None,
        typer.Option(
            "--team-limits/--no-team-limits",
            help="Whether teams have default limits, and cannot reach private networks (on in new swarms)",
        ),
    ] = None
    patch_layers: Annotated[
        bool | None,
        typer.Option(
            "--patch-layers/--no-patch-layers",
            help="Whether builds of the swarm's own images write only the changes of a large COPY (on in new swarms)",
        ),
    ] = None
    firewall: Annotated[
        bool | None,
        typer.Option(
            "--firewall/--no-firewall",
            help="Whether nodes open their firewalls to the swarm, and its ports to members only (on after init --ssh)",
        ),
    ] = None
    allow_from: Annotated[
        list[str] | None,
        typer.Option(
            "--allow-from",
            "--allow-from-add",
            metavar="CIDR",
            help="With --firewall: let these machines reach the managers too, to join or as clients",
        ),
    ] = None
    allow_from_rm: Annotated[
        list[str] | None, typer.Option("--allow-from-rm", metavar="CIDR", help="Remove an entry of --allow-from")
    ] = None
    label_add: Annotated[
        list[str] | None, typer.Option("--label-add", metavar="KEY=VALUE", help="Set a label of the swarm")
    ] = None
    label_rm: Annotated[
        list[str] | None, typer.Option("--label-rm", metavar="KEY", help="Remove a label of the swarm")
    ] = None

    def apply(self, spec: types.ClusterSpec, warn: Warn = output.warn) -> None:
        """Applies the flags that were given. Raises InvalidArgument."""
        if self.cert_expiry is not None:
            spec.node_certificate_validity.CopyFrom(quantities.duration(self.cert_expiry, "--cert-expiry"))
        if self.dispatcher_heartbeat is not None:
            period = quantities.duration(self.dispatcher_heartbeat, "--dispatcher-heartbeat")
            spec.heartbeat_period.CopyFrom(period)
        if self.task_history_limit is not None:
            limit = quantities.count(self.task_history_limit, "--task-history-limit", _MAX_UINT32)
            spec.task_history_limit = limit
        if self.default_registry is not None:
            spec.default_registry = self.default_registry
        for switch in ("remote_snapshots", "safe_updates", "team_limits", "patch_layers", "firewall"):
            if (is_on := getattr(self, switch)) is not None:
                setattr(spec, switch, is_on)
        removed = {parse_source(each, "--allow-from-rm") for each in self.allow_from_rm or ()}
        check_subnet_removals("--allow-from-rm", spec.allow_from, sorted(removed))
        for entry in sorted(removed.difference(spec.allow_from)):
            warn(no_match("--allow-from-rm", entry, spec.allow_from))
        added = {parse_source(each, "--allow-from") for each in self.allow_from or ()}
        spec.allow_from[:] = sorted((set(spec.allow_from) - removed) | added)
        self.apply_encryption(spec)
        self.apply_proxy(spec, warn)
        self.apply_acme(spec)
        remove_keys(spec.labels, self.label_rm or (), "--label-rm", warn)
        spec.labels.update(labels(self.label_add or (), "--label-add"))


def change_cluster(managers: Managers, options: ClusterFlags) -> types.ClusterSpec:
    """Applies the given flags, and keeps concurrent changes of other settings. Returns the previous spec."""
    return edit_cluster(managers, options.apply)


def edit_cluster(managers: Managers, edit: Callable[[types.ClusterSpec], None]) -> types.ClusterSpec:
    """Calls `edit` with the swarm's current spec and writes the result; again, if another client wrote meanwhile.

    Returns the previous spec."""

    def attempt() -> types.ClusterSpec:
        read = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
        request = control.UpdateClusterRequest(spec=read.spec, version=read.meta.version)
        edit(request.spec)
        show_warnings(managers.call(lambda stub: stub.UpdateCluster, request).warnings)
        return read.spec

    return retry_conflicts(attempt)


def ask_for_key() -> str:
    """Reads the unlock key from a prompt, or from the first line of stdin.

    As an argument it would show in the list of processes."""
    if not sys.stdin.isatty():
        return read_line().strip()
    return str(typer.prompt("Please enter unlock key", hide_input=True, err=True)).strip()


def show_unlock_key(client: Session, *, quiet: bool = False) -> None:
    """Prints the key and what it is for. Raises FailedPrecondition if the managers are not locked."""
    key = client.control().call(lambda stub: stub.GetUnlockKey, control.GetUnlockKeyRequest()).unlock_key
    if not key:
        raise FailedPrecondition("no unlock key is set; `swarmctl swarm update --autolock=true` makes one")
    if quiet:
        output.line(key)
        return
    output.line("To unlock a swarm manager after it restarts, run `swarmctl swarm unlock` on it and provide this key:")
    output.line()
    output.line(f"    {key}")
    output.line()
    output.line("Keep it in a password manager: without it you cannot restart a manager.")
