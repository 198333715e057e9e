"""`swarmctl volume create | ls | inspect | rm | prune`."""

import secrets
import time
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, NotFound
from swarm.basics.names import some_of
from swarm.specs.storage.patterns import is_pattern
from swarm.specs.storage.volumes import is_single_writer, plugin_of
from swarm.specs.syntax.fields import assignments
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import completion
from orchestrator.cli.commands.volume.copies import CopyFlags, set_copies
from orchestrator.cli.flags.backups import BackupFlags
from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import (
    FilterFlag,
    InspectFormat,
    PruneFilterFlag,
    filters,
    for_each,
    inspect_each,
    session,
)
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.objects.volumes import (
    all_volumes,
    declarations,
    leftovers,
    named,
    remove_copy,
    remove_everywhere,
    remove_pattern,
    unused,
    unused_copies,
)
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording import words
from orchestrator.wording.volumes import places_of, size_of

COLUMNS = ("DRIVER", "VOLUME NAME", "NODES", "USED BY")

_names = completion.names_of("volume")
Name = Annotated[str, typer.Argument(metavar="VOLUME", help="Name", autocompletion=_names)]
Names = Annotated[list[str], typer.Argument(metavar="VOLUME…", help="Names", autocompletion=_names)]
Node = Annotated[
    str, typer.Option("--node", metavar="NODE", help="Only on this node", autocompletion=completion.names_of("node"))
]


@dataclass
class VolumeFlags(NewFlags, BackupFlags, CopyFlags):
    """The flags of `volume create`."""

    driver: Annotated[str, typer.Option("--driver", "-d", metavar="DRIVER", help="local, or a volume plugin")] = "local"
    opt: Annotated[
        list[str] | None,
        typer.Option(
            "--opt",
            "-o",
            metavar="KEY=VALUE",
            help="type=, device= and o=: what each node mounts; or an option of the plugin",
        ),
    ] = None


@dataclass
class VolumeListOptions(ListOptions):
    size: Annotated[bool, typer.Option("--size", "-s", help="Include the sizes, which can be slow")] = False


@takes(VolumeFlags)
def create(
    context: typer.Context,
    name: Annotated[
        str, typer.Argument(metavar="[VOLUME]", help="Name, or a pattern with *; default: a random name")
    ] = "",
    *,
    options: VolumeFlags,
) -> None:
    """Declare a volume. Each node creates its own when a task first needs it.

    A pattern such as 'jupyterhub-user-*' gives its copies and backups to each volume that matches, also to later ones."""
    name = name or secrets.token_hex(32)
    spec = types.VolumeSpec(driver=options.driver, options=assignments(options.opt or (), "--opt"))
    set_copies(spec, options)
    options.set_backups(spec)
    options.set_writers(spec)
    try:
        declarations(name).new(context, name, options, spec)
    except AlreadyExists:  # as in Docker, it is no error if the volume is the same
        managers = session(context).control()
        found = declarations(name).get(managers, name)
        if (plugin_of(found.spec), dict(found.spec.options)) != (plugin_of(spec), dict(spec.options)):
            raise
        if _completed(found.spec, spec, found) != found.spec:
            declarations(name).change(managers, name, lambda stored: stored.CopyFrom(_completed(stored, spec, found)))
    output.line(name)


def _completed(
    stored: types.VolumeSpec, wanted: types.VolumeSpec, found: types.Volume | types.VolumePattern
) -> types.VolumeSpec:
    """Adds the settings that no user has chosen yet. Raises AlreadyExists if a user has chosen other copies or backups."""
    given = found.model if isinstance(found, types.Volume) else types.VolumeSpec()  # by the managers
    made = deepcopy(stored)
    for key in (key for key in ("copies", "backups") if wanted.HasField(key)):
        if getattr(stored, key) not in (getattr(wanted, key), getattr(given, key)):
            raise AlreadyExists(f'volume "{stored.name}" exists already; `swarmctl volume update` changes it')
        getattr(made, key).CopyFrom(getattr(wanted, key))
    is_undeclared = isinstance(found, types.Volume) and found.HasField("model")
    if is_undeclared or made != stored or is_single_writer(wanted) > is_single_writer(stored):
        made.labels.update(wanted.labels)
    return made


@takes(VolumeListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: VolumeListOptions) -> None:
    """List the volumes of the swarm, and the nodes that hold them."""
    found = all_volumes(session(context).control(), filters(filter_), sizes=options.size, patterns=not options.quiet)
    output.print_list(
        options,
        (*COLUMNS, *(("SIZE",) if options.size else ())),
        found,
        row=lambda volume: _row(volume, options),
        identity=lambda volume: volume.spec.name,
        document=as_json,
        fields=lambda volume: docker_rows.volume(docker_objects.volume(volume), has_size=options.size),
    )


def _row(volume: control.VolumeSummary, options: VolumeListOptions) -> list[str | Cell]:
    cells: list[str | Cell] = [volume.spec.driver, Cell(volume.spec.name, "bold")]
    if is_pattern(volume.spec.name):
        return [*cells, _coverage(volume), "", *([""] if options.size else [])]
    names = ", ".join(node.node_name for node in volume.nodes)
    cells += [Cell(", ".join(places_of(volume, time.time())), value=names), ", ".join(volume.services)]
    if options.size:
        cells.append(size_of(volume, volume, "unknown"))
    return cells


def _coverage(pattern: control.VolumeSummary) -> Cell:
    others = f"; not for {some_of(list(pattern.left_out))}" if pattern.left_out else ""
    return Cell(f"(pattern for {words.plural(len(pattern.followers), 'volume')}{others})", value="")


def inspect(
    context: typer.Context,
    volumes: Names,
    form: InspectFormat = "full",
) -> None:
    """Show volumes in full."""
    output.check_format(form, ("full", "json"), templates=True)
    if form != "full":
        inspect_like_docker(context, "volume", volumes, form)
        return
    found = all_volumes(session(context).control(), [], sizes=False, patterns=True)
    inspect_each(volumes, lambda name: named(found, name), document=as_json)


def rm(
    context: typer.Context,
    volumes: Names,
    node: Node = "",
    force: Annotated[
        bool, typer.Option("--force", "-f", help="No error if there is no such volume, or if its plugin fails")
    ] = False,
) -> None:
    """Remove volumes and all data in them. Tasks and services must not use them.

    If a move or a failover has left old files on a node, --node removes them while services use the volume elsewhere.

    For a pattern it removes only the pattern, and no volume."""
    managers = session(context).control()

    def remove_one(name: str) -> None:
        try:
            if is_pattern(name):
                remove_pattern(managers, name, node)
            else:
                remove_everywhere(managers, name, node, force=force)
        except NotFound:
            if not force:
                raise
        output.line(name)

    for_each(volumes, remove_one)


def prune(
    context: typer.Context,
    filter_: PruneFilterFlag = None,
    every: Annotated[bool, typer.Option("--all", "-a", help="Named volumes too, not only anonymous ones")] = False,
    force: Annotated[bool, typer.Option("--force", "-f", help="Do not ask")] = False,
) -> None:
    """Remove the volumes that no task and no service uses, and unused copies of volumes.

    With `--filter leftover=true`, remove only the older contents that moves have left behind."""
    managers, wanted = session(context).control(), filters(filter_)
    if any(each.key == "leftover" for each in wanted):
        names, found = [], leftovers(managers, wanted)
    else:
        names, found = unused(managers, wanted, every=every), unused_copies(managers, wanted)
    copies = {str(copy): copy for copy in found if copy.volume not in names}
    if (names or copies) and not force:
        output.note("These volumes will be removed with all data in them:")
        for name in (*names, *copies):
            output.note(f"  {name}")
        typer.confirm("Remove them?", abort=True, err=True)
    reclaimed = 0

    def remove_one(name: str) -> None:
        nonlocal reclaimed
        with suppress(NotFound):  # anonymous volumes that are set aside go by themselves
            reclaimed += remove_copy(managers, copies[name]) if name in copies else remove_everywhere(managers, name)
        output.line(name)

    try:
        for_each([*names, *copies], remove_one)
    finally:
        output.line(f"Total reclaimed space: {words.size(reclaimed)}")
