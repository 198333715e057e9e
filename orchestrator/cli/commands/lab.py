"""`swarmctl lab`: the commands with their options and output. `orchestrator.lab` does the work."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Coroutine
from functools import partial
from ipaddress import ip_address
from typing import Annotated, Any

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.syntax.quantities import byte_count

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import for_each
from orchestrator.client import contexts, labs, target
from orchestrator.client.labs import DEFAULT_LAB
from orchestrator.lab import amounts
from orchestrator.lab.layout import Fault, LabHost, LabLayout, LabOptions, load
lazy from orchestrator.client.reminders import Reminders
lazy from orchestrator.lab import lab
lazy from orchestrator.lab.quickstart import run

DEFAULT_MANAGERS, DEFAULT_WORKERS = 3, 2
ALL_HOSTS = "all"

app = typer.Typer(
    help="A whole swarm on this machine, each host a network namespace",
    no_args_is_help=True,
    rich_markup_mode=None,  # plain help, as in the other groups
    subcommand_metavar="COMMAND [ARGS]…",
)


@app.callback()
def _only_on_linux() -> None:
    if sys.platform != "linux":
        raise FailedPrecondition("a lab needs Linux; use a Linux machine, or servers with `swarmctl swarm init --ssh`")


def _chosen_name(context: typer.Context, name: str | None) -> str | None:
    """The lab that --name says, else that of the global --lab."""
    source = context.get_parameter_source("name")
    chosen = getattr(context.find_root().obj, "lab", None)
    return chosen if chosen and (source is None or source.name != "COMMANDLINE") else name


def _host_names(context: typer.Context) -> list[str]:
    """The names of the lab's hosts, for the shell's completion."""
    try:
        layout = _layout(context.params.get("name"))
    except Exception:  # noqa: BLE001 – a message would garble the user's command line
        return []
    return [host.name for host in layout.hosts]


# Commands that build or remove a lab use `Named` and never guess the lab. All others use `Found`.
Named = Annotated[
    str, typer.Option("--name", envvar="SWARM_LAB", metavar="NAME", callback=_chosen_name, help="Name of the lab")
]
Found = Annotated[
    str | None,
    typer.Option(
        "--name", envvar="SWARM_LAB", metavar="NAME", callback=_chosen_name,
        help="Name of the lab",
    ),
]  # fmt: skip
Format = Annotated[str, typer.Option("--format", "-f", metavar="table|json", help="Output format")]
Host = Annotated[str, typer.Argument(metavar="HOST", help="A host of the lab: m1, w1 …", autocompletion=_host_names)]
Hosts = Annotated[
    list[str], typer.Argument(metavar="HOST…", help="Hosts of the lab: m1, w1 …", autocompletion=_host_names)
]
HostsOrAll = Annotated[
    list[str],
    typer.Argument(metavar="HOST…", help=f"Hosts of the lab: m1, w1 …, or {ALL_HOSTS}", autocompletion=_host_names),
]


def _layout(name: str | None) -> LabLayout:
    """The named lab, or without a name the only possible one. Raises NotFound, or FailedPrecondition if several are
    possible."""
    chosen = name or labs.implied(flag="--name") or DEFAULT_LAB
    layout = load(chosen)
    if layout is None:
        raise labs.no_lab(chosen)
    return layout


def _address(host: LabHost) -> str:
    return f"{host.address} behind {host.outer_address}" if host.behind_nat else host.address


def _to_each(
    name: str | None, references: list[str], action: Callable[[LabLayout, LabHost], Coroutine[Any, Any, None]]
) -> None:
    layout = _layout(name)
    for_each(references, lambda reference: asyncio.run(action(layout, layout.host(reference))))


def _expanded(name: str | None, references: list[str]) -> list[str]:
    return [host.name for host in _layout(name).hosts] if references == [ALL_HOSTS] else references


@app.command(short_help="Build a lab with the image and service `web`")
def quickstart(name: Named = DEFAULT_LAB) -> None:
    """Build a lab with the image and service `web`."""
    run(name)


@app.command(short_help="Build a lab, or start its stopped hosts")
def up(
    *,
    name: Named = DEFAULT_LAB,
    managers: Annotated[
        int | None,
        typer.Option(metavar="N", help=f"Number of managers, best an odd one (default {DEFAULT_MANAGERS})"),
    ] = None,
    workers: Annotated[
        int | None, typer.Option(metavar="N", help=f"Number of workers (default {DEFAULT_WORKERS})")
    ] = None,
    log_level: Annotated[
        str, typer.Option(metavar="LEVEL", help="Log level of the daemons: debug, info, warning, error")
    ] = "info",
    no_registry: Annotated[
        bool, typer.Option("--no-registry", help="A new swarm gets no default registry, and keeps its images itself")
    ] = False,
    encrypted: Annotated[bool, typer.Option("--encrypted", help="Encrypt all traffic between the hosts")] = False,
    nat: Annotated[
        int,
        typer.Option(metavar="N", help="Put the last N workers behind NAT, each with a router; implies --encrypted"),
    ] = 0,
    ipv6: Annotated[
        bool, typer.Option("--ipv6", help="Give the hosts only IPv6 addresses; implies --encrypted")
    ] = False,
    random_ports: Annotated[
        bool,
        typer.Option("--nat-random-ports", help="The routers choose random ports, so those workers need a relay"),
    ] = False,
    disks: Annotated[
        bool, typer.Option("--disks", help="Give each host its own disk, which loses unsynced writes at `lab kill`")
    ] = False,
) -> None:
    """Build a lab and form a swarm of it. If the lab exists, start its stopped hosts and daemons.

    An existing lab keeps its size and options. Hosts without a swarm join that of the others.
    """
    there = load(name)
    if managers is None:
        managers = len(there.managers) if there is not None else DEFAULT_MANAGERS
    if workers is None:
        workers = len(there.hosts) - len(there.managers) if there is not None else DEFAULT_WORKERS
    options = LabOptions(
        encrypted=encrypted or nat > 0 or ipv6, nat=nat, random_ports=random_ports, ipv6=ipv6, disks=disks
    )
    with Reminders(output.line) as steps:
        building = lab.up(
            name, managers, workers, steps.begin, log_level=log_level, with_registry=not no_registry,
            options=options if options.flags() else None,
        )  # fmt: skip
        layout = asyncio.run(building)
    output.line(f"Lab {name!r} is up: {', '.join(f'{host.name} {_address(host)}' for host in layout.hosts)}")
    if (current := contexts.current()) != contexts.DEFAULT:
        output.note(f'Commands still go to the context "{current}". For this lab: export SWARM_LAB={name}')
    elif (target.RUN_DIRECTORY / labs.NODE_SOCKET).exists():
        output.note(f"Commands still go to this machine's swarmd. For this lab: export SWARM_LAB={name}")


@app.command(short_help="List the labs on this machine")
def ls(
    output_format: Format = "table",
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print names only")] = False,
) -> None:
    """List the labs on this machine."""
    output.check_format(output_format)
    found = [layout for name in labs.described() if (layout := load(name)) is not None]
    if quiet:
        for layout in found:
            output.line(layout.name)
        return
    running = {layout.name: labs.answering(labs.read_hosts(layout.name)) for layout in found}
    if output_format == "json":
        output.print_json(
            [
                {
                    "name": layout.name,
                    "subnet": str(layout.subnet),
                    "hosts": [
                        {
                            "name": host.name,
                            "role": host.role,
                            "address": host.address,
                            "running": host.name in running[layout.name],
                        }
                        for host in layout.hosts
                    ],
                }
                for layout in found
            ]
        )
        return
    output.table(
        ["NAME", "RUNNING", "ADDRESSES"],
        [[layout.name, f"{len(running[layout.name])} of {len(layout.hosts)}", _range(layout)] for layout in found],
    )


def _range(layout: LabLayout) -> str:
    addresses = sorted(ip_address(host.switch_address) for host in layout.hosts)
    return f"{addresses[0]} to {addresses[-1]}"


@app.command(short_help="Show the hosts of a lab")
def status(name: Found = None, output_format: Format = "table") -> None:
    """Show the hosts of a lab."""
    output.check_format(output_format)
    found = asyncio.run(lab.status(_layout(name)))
    rows = [
        {
            "name": entry.host.name,
            "role": entry.host.role,
            "address": entry.host.address if output_format == "json" else _address(entry.host),
            "power": "on" if entry.powered else "off",
            "link": "up" if entry.link_up else "down",
            "daemon": entry.daemon,
            "manager": entry.manager,
            "state": entry.state,
        }
        for entry in found
    ]
    if output_format == "json":
        output.print_json([{**row, "faults": entry.faults} for row, entry in zip(rows, found, strict=True)])
        return
    output.table(
        [column.upper() for column in rows[0]],
        [[str(value) if value is not None else "-" for value in row.values()] for row in rows],
    )
    for entry in found:
        if entry.faults:
            output.note(f"{entry.host.name} is broken: {', '.join(entry.faults)}")


@app.command(short_help="Add hosts to a lab")
def add(
    hosts: Annotated[list[str], typer.Argument(metavar="HOST…", help="New names: m4 is a manager, w3 a worker")],
    name: Found = None,
    no_join: Annotated[bool, typer.Option("--no-join", help="Leave them outside the swarm")] = False,
    memory: Annotated[str, typer.Option(metavar="SIZE", help="Memory for each host's containers, such as 512M")] = "",
) -> None:
    """Add hosts to a lab and its swarm."""
    size = byte_count(memory, "--memory") if memory else 0
    adding = partial(lab.add, _layout(name).name, say=output.line, join=not no_join, memory_bytes=size)
    for_each(hosts, lambda host: asyncio.run(adding(host)))


@app.command(short_help="Destroy hosts with their disks")
def rm(hosts: Hosts, name: Found = None) -> None:
    """Destroy hosts with their disks. The swarm lists them as down until `swarmctl node rm`."""
    _to_each(name, hosts, lab.remove)


@app.command(short_help="Forward ports of 127.0.0.1 to the hosts")
def forward(
    ports: Annotated[
        list[str] | None, typer.Argument(metavar="[[LOCAL:]PORT…]", help="Default: HTTPS, at a free port from 8443")
    ] = None,
    name: Found = None,
    undo: Annotated[bool, typer.Option("--rm", help="Stop forwarding them")] = False,
) -> None:
    """Forward TCP ports of 127.0.0.1 to the hosts."""
    for local, port in asyncio.run(lab.forward(_layout(name).name, ports or ["443"], undo=undo)).items():
        output.line(f"127.0.0.1:{local} -> {port}")


@app.command(
    "exec",
    short_help="Run a command on a host of the lab",
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
def execute(
    host: Host,
    command: Annotated[list[str], typer.Argument(metavar="[--] CMD…", help="Command to run, with its arguments")],
    name: Found = None,
) -> None:
    """Run a command on a host of the lab: in its network, with `swarmctl` talking to its daemon."""
    layout = _layout(name)
    namespace = layout.host(host).namespace_path
    if not namespace.exists():
        raise labs.not_running(layout.name, host)
    if command[0] == "--":  # the parser stops at HOST and does not remove it
        command = command[1:]
    if not command:
        raise InvalidArgument(f"no command to run on {host!r}; write `swarmctl lab exec {host} -- CMD`")
    lab.require_root()
    environment = {**os.environ, "SWARM_LAB": layout.name, "SWARM_NODE": host}
    done = subprocess.run(["nsenter", f"--net={namespace}", "--", *command], env=environment, check=False)
    raise typer.Exit(done.returncode)


@app.command("env", short_help="Print DOCKER_HOST for a host of the lab")
def environment(host: Host, name: Found = None) -> None:
    """Print DOCKER_HOST for a host of the lab.

    After `eval "$(swarmctl lab env m1)"`, `docker ps` shows the containers of m1."""
    output.line(f"export DOCKER_HOST=unix://{_layout(name).host(host).docker_socket}")


@app.command(short_help="Disconnect hosts from the network")
def cut(hosts: Hosts, name: Found = None) -> None:
    """Disconnect hosts from the network."""
    _to_each(name, hosts, lab.cut)


@app.command("break", short_help="Break the network, disk or memory of hosts")
def break_hosts(
    fault: Annotated[
        str,
        typer.Argument(
            metavar="FAULT", help=", ".join(map(amounts.example, Fault)), autocompletion=lambda: list(map(str, Fault))
        ),
    ],
    hosts: HostsOrAll,
    name: Found = None,
) -> None:
    """Give running hosts a fault until `lab heal`.

    The first four drop that traffic. Faults of disks need `lab up --disks`. The amounts shown are the defaults.
    A gap ends by itself."""
    kind, amount = amounts.parse(fault)
    _to_each(name, _expanded(name, hosts), partial(lab.break_host, fault=kind, amount=amount))
    if kind == Fault.NEW_ADDRESS:
        for host in map(_layout(name).host, _expanded(name, hosts)):
            output.note(f"{host.name} has the address {host.switch_address} until `lab heal`")


@app.command(short_help="Undo `lab cut` and `lab break`")
def heal(hosts: HostsOrAll, name: Found = None) -> None:
    """Undo `lab cut` and `lab break`. A host gets its first address back, and one with a read-only disk reboots."""
    _to_each(name, _expanded(name, hosts), lab.heal)


@app.command(short_help="Power off hosts; their disks are kept")
def kill(hosts: Hosts, name: Found = None) -> None:
    """Power off hosts: kills all their processes, and keeps their disks.

    In a lab from `lab up --disks`, they lose the writes that were not synced."""
    _to_each(name, hosts, lab.kill)


@app.command(short_help="Boot hosts that were killed")
def start(hosts: Hosts, name: Found = None) -> None:
    """Boot hosts that were killed."""
    _to_each(name, hosts, lab.start)


@app.command(short_help="Remove a lab and everything that belongs to it")
def down(name: Named = DEFAULT_LAB) -> None:
    """Remove a lab and everything that belongs to it."""
    asyncio.run(lab.down(name, output.line))
