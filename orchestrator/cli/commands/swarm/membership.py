"""`swarmctl swarm init | join | join-token | leave | update | recover`."""

import shlex
from dataclasses import dataclass, replace
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument, ManagerLocked
from swarm.basics.names import ENROLMENT_PORT
from swarm.specs.syntax import quantities
from swarm.specs.syntax.removals import Warn
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.swarm.encryption import NEEDED_PORTS, follow_change
from orchestrator.cli.commands.swarm.init_flags import Availability, InitFlags
from orchestrator.cli.flags.backups import BackupFlags
from orchestrator.cli.flags.swarm_settings import (
    Advertise,
    ClusterFlags,
    DataPath,
    Listen,
    ask_for_key,
    change_cluster,
    show_unlock_key,
)
from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import one_of, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import AVAILABILITIES
from orchestrator.client.reminders import Reminders
from orchestrator.client.session import Session
lazy from orchestrator.cli.commands.swarm import over_ssh

# Seconds. Both are longer than swarmd's own timeouts, so that swarmd can report its error.
MEMBERSHIP_TIMEOUT = 900.0  # for `init` and `join` on a slow host
RECOVERY_TIMEOUT = 420.0  # seconds for the manager to read the whole log and serve again
LEAVE_TIMEOUT = 500.0  # for demoting the node and stopping its tasks

_ALLOW_FIRST = (
    "Only members reach the managers, so first run `swarmctl swarm update --allow-from ADDRESS` with the host's address.\n"
    "`swarmctl node add` does both steps over ssh."
)


@takes(InitFlags)
def init(context: typer.Context, *, options: InitFlags) -> None:
    """Initialize a swarm on this host, which becomes its first manager, or on servers over ssh.

    With --ssh, it checks the servers, installs the package, turns --firewall on, joins them, and creates a
    context. --name, --package and --dry-run need --ssh. A server may have its own role, advertise-addr, listen-addr,
    data-path-addr, behind-nat, outer-addr and availability. Run the command again to continue after an interruption.

    Example: swarmctl swarm init --ssh root@a --ssh root@b --ssh ann@c,role=worker"""
    if options.ssh:
        over_ssh.init(context, options)
        return
    if options.name or options.package or options.dry_run:
        raise InvalidArgument("--name, --package and --dry-run are for servers over ssh; name these with --ssh")
    if options.force_new_cluster:
        if options.spec() != InitFlags().spec():
            output.alert("Warning", "a recovered swarm keeps its settings; change them with `swarmctl swarm update`")
        recover_here(
            session(context),
            node.RecoverRequest(advertise_address=options.advertise_addr, data_path_address=options.data_path_addr),
        )
        return
    encrypted = options.encrypted is not False
    request = node.InitRequest(
        advertise_address=options.advertise_addr,
        listen_address=options.listen_addr,
        data_path_address=options.data_path_addr,
        spec=replace(options, encrypted=encrypted).spec(),
        never_encrypt=not encrypted,
        availability=one_of(AVAILABILITIES, options.availability, "--availability"),
    )
    with Reminders(output.note, "initializing the swarm"):
        response = session(context).local().call(lambda stub: stub.Init, request, timeout=MEMBERSHIP_TIMEOUT)
    output.line(f"Swarm initialized: this host, {response.node_id}, is now a manager.")
    if response.local_address:
        output.note("The advertised address is on no interface of this host.")
        output.note(f"Other nodes reach it only if 1:1 NAT translates it to {response.local_address}.")
    if encrypted:
        output.line(f"The swarm is encrypted. {NEEDED_PORTS}")
    output.line()
    output.line("To add a worker to this swarm, run on it:")
    output.line()
    output.line(f"    {join_command(response.worker_token, response.address)}")
    output.line()
    if options.firewall:
        output.line(f"{_ALLOW_FIRST}\n")
    output.line("To add a manager, run `swarmctl swarm join-token manager` and follow what it says.")
    if options.autolock:
        output.line()
        show_unlock_key(session(context))


def join_command(token: str, *addresses: str) -> str:
    return f"swarmctl swarm join --token {token} {shlex.join(addresses)}"  # a shell reads brackets as a pattern


def read_token(text: str) -> str:
    """The token itself, or @FILE, which keeps the secret out of the list of processes."""
    return read_text(text[1:]).strip() if text.startswith("@") else text


@dataclass
class JoinFlags:
    token: Annotated[
        str, typer.Option("--token", metavar="TOKEN", help="Token from `swarm join-token`, @FILE, or @- for stdin")
    ]
    advertise_addr: Advertise = ""
    data_path_addr: DataPath = ""
    listen_addr: Listen = ""
    availability: Availability = "active"
    behind_nat: Annotated[
        bool,
        typer.Option("--behind-nat", help="Other nodes cannot reach this host; for workers of an encrypted swarm"),
    ] = False


@takes(JoinFlags)
def join(
    context: typer.Context,
    addresses: Annotated[
        list[str], typer.Argument(metavar="HOST[:PORT]…", help=f"Managers, tried in order (port {ENROLMENT_PORT})")
    ],
    *,
    options: JoinFlags,
) -> None:
    """Join this host to a swarm. The token says whether it becomes a worker or a manager."""
    request = node.LocalJoinRequest(
        token=read_token(options.token),
        addresses=addresses,
        data_path_address=options.data_path_addr,
        behind_nat=options.behind_nat,
        try_tunnels=True,
        advertise_address=options.advertise_addr,
        listen_address=options.listen_addr,
        availability=one_of(AVAILABILITIES, options.availability, "--availability"),
    )
    with Reminders(output.note, "joining the swarm"):
        response = session(context).local().call(lambda stub: stub.Join, request, timeout=MEMBERSHIP_TIMEOUT)
    role = "manager" if response.role == types.NODE_ROLE_MANAGER else "worker"
    output.line(f"This node joined a swarm as a {role}.")
    for warning in response.warning.splitlines():
        output.note(f"warning: {warning}")


def join_token(
    context: typer.Context,
    role: Annotated[str, typer.Argument(metavar="worker|manager", help="Role of the hosts that join")],
    rotate: Annotated[bool, typer.Option("--rotate", help="Create a new token, and invalidate the old one")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print the token only")] = False,
) -> None:
    """Show or rotate a join token."""
    if role not in ("worker", "manager"):
        raise InvalidArgument(f"{role!r} is not a role; write worker or manager")
    managers = session(context).control()
    if rotate:
        number = types.NODE_ROLE_WORKER if role == "worker" else types.NODE_ROLE_MANAGER
        response = managers.call(lambda stub: stub.RotateJoinToken, control.RotateJoinTokenRequest(role=number))
    else:
        response = managers.call(lambda stub: stub.GetJoinTokens, control.GetJoinTokensRequest())
    token = response.worker if role == "worker" else response.manager
    if quiet:
        output.line(token)
        return
    if rotate:
        output.line(f"Successfully rotated the {role} join token.")
        output.line()
    output.line(f"To add a {role} to this swarm, run on it:")
    output.line()
    output.line(f"    {join_command(token, *response.addresses)}")
    if response.firewall:
        output.line(f"\n{_ALLOW_FIRST}")


def leave(
    context: typer.Context,
    force: Annotated[
        bool, typer.Option("--force", "-f", help="Leave even if the swarm loses volumes, its quorum or last manager")
    ] = False,
) -> None:
    """Remove this host from its swarm."""
    caller = session(context).local()
    step = "Leaving the swarm: this host's tasks stop first, and other nodes take over…"
    output.waiting(step)
    with Reminders(output.note, step):
        caller.call(lambda stub: stub.Leave, node.LeaveRequest(force=force), timeout=LEAVE_TIMEOUT)
    output.line("Node left the swarm.")


@dataclass
class UpdateFlags(BackupFlags, ClusterFlags):
    backup_images: Annotated[
        bool | None,
        typer.Option(
            "--backup-images/--no-backup-images",
            help="Whether backups include the swarm's own images that are in use (default: yes)",
        ),
    ] = None
    backup_read_back: Annotated[
        str | None,
        typer.Option(
            "--backup-read-back",
            metavar="DURATION",
            help="Read all backups, also those of volumes, within this time to find damage; 0: never (new swarms: 30d)",
        ),
    ] = None
    autolock: Annotated[
        str | None,
        typer.Option("--autolock", metavar="true|false", help="Whether managers that restart wait for the unlock key"),
    ] = None

    def apply(self, spec: types.ClusterSpec, warn: Warn = output.warn) -> None:
        super().apply(spec, warn)
        self.set_backups(spec)
        if self.backup_images and not spec.backups.target:
            raise InvalidArgument("--backup-images needs a place for backups; name one with --backup-to")
        if self.backup_images is not None and spec.backups.target:
            spec.backups.images, spec.backups.without_images = self.backup_images, not self.backup_images
        if self.backup_read_back is not None:
            spec.backup_read_back.CopyFrom(quantities.duration(self.backup_read_back, "--backup-read-back"))
        if self.autolock is not None:
            if self.autolock not in ("true", "false"):
                raise InvalidArgument(f"--autolock {self.autolock!r}: write true or false")
            spec.autolock = self.autolock == "true"


@takes(UpdateFlags)
def update(context: typer.Context, *, options: UpdateFlags) -> None:
    """Change settings of the swarm."""
    options.apply(types.ClusterSpec(), warn=str)  # reports invalid flags before the first call
    managers = session(context).control()
    before = change_cluster(managers, options)
    output.line("Swarm updated.")
    if options.autolock == "true":
        show_unlock_key(session(context))
    if options.encrypted not in (None, before.encryption.enabled):
        follow_change(managers, before)


def recover(
    context: typer.Context,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would happen")] = False,
    force: Annotated[bool, typer.Option("--force", "-f", help="Perform the recovery")] = False,
) -> None:
    """Continue with this host's manager alone, after the others are permanently lost. Keeps services, networks and workers."""
    if dry_run == force:
        raise InvalidArgument("say either --dry-run, to see what would happen, or --force, to do it")
    recover_here(session(context), node.RecoverRequest(dry_run=dry_run))


def recover_here(session: Session, request: node.RecoverRequest) -> None:
    """Makes the manager of the session's host the only one, or shows what would happen."""
    daemon, dry_run = session.local(), request.dry_run
    try:
        found = daemon.call(lambda stub: stub.Recover, request, timeout=RECOVERY_TIMEOUT)
    except ManagerLocked:
        request.unlock_key = ask_for_key()
        found = daemon.call(lambda stub: stub.Recover, request, timeout=RECOVERY_TIMEOUT)
    verb = "would continue" if dry_run else "continues"
    output.line(
        f"Manager {found.node_id} {verb} alone, with the log up to entry {found.last_index}, term {found.term}."
    )
    if not found.lost:
        output.line("It is the only manager already.")
    for lost in found.lost:
        output.line(
            f"Manager {lost.node_id} at {lost.address} {'would be' if dry_run else 'is'} removed from the swarm."
        )
    if dry_run:
        output.line("Nothing was changed; use --force if these managers are permanently lost.")
    elif found.lost:
        output.line("Their hosts, if they come back, must leave (`swarmctl swarm leave --force`) and join again.")
