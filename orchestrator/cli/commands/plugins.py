"""`swarmctl plugin install | ls | inspect | set | enable | disable | upgrade | rm`."""

import os
from collections.abc import Iterator, Sequence
from typing import Annotated, Any

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.images.plugins import START_TIMEOUT, failure, privileges, settable
from swarm.v1 import plugins_pb2 as plugins
from swarm.v1.control_pb2 import RemoveRequest

from orchestrator.cli import completion
from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import InspectFormat, Managers, for_each, inspect_each, session
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording import words
lazy from orchestrator.cli.formatting.pretty import field_line

CALL_TIMEOUT = 90.0  # seconds; the managers ask the registry and the nodes
_SETTINGS_HELP = "Settings; KEY alone takes the value from your environment"

Name = Annotated[str, typer.Argument(metavar="PLUGIN", help="Name or id", autocompletion=completion.plugins)]
Names = Annotated[list[str], typer.Argument(metavar="PLUGIN…", help="Names or ids", autocompletion=completion.plugins)]
Grant = Annotated[bool, typer.Option("--grant-all-permissions", help="Grant its privileges without asking")]
Force = Annotated[
    bool, typer.Option("--force", "-f", help="Even if it is in use; containers that lose a volume are killed")
]


def install(
    context: typer.Context,
    image: Annotated[str, typer.Argument(metavar="IMAGE", help="The plugin in a registry")],
    settings: Annotated[list[str] | None, typer.Argument(metavar="[KEY=VALUE…]", help=_SETTINGS_HELP)] = None,
    *,
    alias: Annotated[str, typer.Option("--alias", metavar="NAME", help="Its name as a volume driver")] = "",
    disabled: Annotated[bool, typer.Option("--disable", help="Do not start it")] = False,
    grant: Grant = False,
) -> None:
    """Install a volume plugin on all nodes, also on those that join later."""
    managers = session(context).control()
    request = plugins.InstallPluginRequest(
        image=image, alias=alias, settings=_settings(settings or ()), enabled=not disabled
    )
    request.granted.extend(_granted(managers, image, grant))
    _finish(managers, managers.call(lambda stub: stub.InstallPlugin, request, timeout=CALL_TIMEOUT))


def upgrade(
    context: typer.Context,
    plugin: Name,
    image: Annotated[str, typer.Argument(metavar="[IMAGE]", help="By default the tag that it has now")] = "",
    grant: Grant = False,
    force: Force = False,
) -> None:
    """Change a plugin's image, and keep its settings. All nodes restart the plugin."""
    managers = session(context).control()
    current = _get(managers, plugin).plugin.spec.image
    granted = _granted(managers, image or current, grant)
    _update(context, reference=plugin, image=image or current, granted=granted, force=force)


def set_(
    context: typer.Context,
    plugin: Name,
    settings: Annotated[list[str], typer.Argument(metavar="KEY=VALUE…", help=_SETTINGS_HELP)],
    force: Force = False,
) -> None:
    """Change the settings of a plugin. All nodes restart the plugin."""
    _update(context, reference=plugin, settings=_settings(settings), force=force)


def enable(context: typer.Context, plugin: Name) -> None:
    """Start a plugin on all nodes."""
    _update(context, reference=plugin, enabled=True)


def disable(context: typer.Context, plugin: Name, force: Force = False) -> None:
    """Stop a plugin on all nodes."""
    _update(context, reference=plugin, enabled=False, force=force)


def rm(context: typer.Context, names: Names, force: Force = False) -> None:
    """Remove disabled plugins from all nodes."""
    managers = session(context).control()

    def remove(name: str) -> None:
        managers.call(lambda stub: stub.RemovePlugin, RemoveRequest(reference=name, force=force), timeout=CALL_TIMEOUT)
        output.line(name)

    for_each(names, remove)


@takes(ListOptions)
def ls(context: typer.Context, *, options: ListOptions) -> None:
    """List the managed plugins, and how many of the ready nodes run them."""

    def identity(summary: plugins.PluginSummary) -> str:
        return words.short_id(summary.plugin.id, options.no_trunc)

    def row(summary: plugins.PluginSummary) -> list[str | Cell]:
        spec, nodes = summary.plugin.spec, f"{sum(node.running for node in summary.nodes)}/{len(summary.nodes)}"
        return [identity(summary), Cell(spec.name, "bold"), spec.config.description, str(spec.enabled).lower(), nodes]

    found = session(context).control().call(lambda stub: stub.ListPlugins, plugins.ListPluginsRequest()).plugins
    columns = ("ID", "NAME", "DESCRIPTION", "ENABLED", "NODES")
    output.print_list(
        options,
        columns,
        found,
        row=row,
        identity=identity,
        document=_document,
        fields=lambda summary: docker_rows.plugin(docker_objects.plugin(summary)),
    )


def inspect(
    context: typer.Context,
    names: Names,
    form: InspectFormat = "full",
    pretty: Annotated[bool, typer.Option("--pretty", help="Print text instead of JSON")] = False,
) -> None:
    """Show details of plugins, and their state on each node. The values of settings are hidden."""
    output.check_format(form, ("full", "json"), templates=True)
    if form != "full" and not pretty:
        inspect_like_docker(context, "plugin", names, form)
        return
    managers = session(context).control()
    inspect_each(names, lambda name: _get(managers, name), document=_document, pretty=_lines if pretty else None)


def _document(summary: plugins.PluginSummary) -> Any:
    return {**as_json(summary.plugin), "nodes": [as_json(node) for node in summary.nodes]}


def _lines(summary: plugins.PluginSummary) -> Iterator[str]:
    spec = summary.plugin.spec
    yield field_line("ID", summary.plugin.id)
    yield field_line("Name", spec.name)
    yield field_line("Image", spec.image)
    yield field_line("Enabled", str(spec.enabled).lower())
    yield "Privileges:"
    yield from map(_privilege_line, privileges(spec.config))
    yield "Settings:"
    for key, part in settable(spec.config).items():
        yield f"  {part.name}: {spec.settings.get(key, '(default)')}"
    yield "Nodes:"
    for node in summary.nodes:
        yield f"  {node.node}: {node.error or ('running' if node.running else 'pending' if node.pending else 'stopped')}"


def _privilege_line(privilege: plugins.PluginPrivilege) -> str:
    return f"  {privilege.name}: {', '.join(privilege.value)}"


def _settings(given: Sequence[str]) -> dict[str, str]:
    found = {}
    for key, equals, value in (each.partition("=") for each in given):
        if not equals and key not in os.environ:
            raise InvalidArgument(f"the setting {key!r} has no value; write KEY=VALUE, or export that variable")
        found[key] = value if equals else os.environ[key]
    return found


def _granted(managers: Managers, image: str, grant: bool) -> list[plugins.PluginPrivilege]:
    """Shows the privileges. Raises typer.Abort unless the user grants them."""
    request = plugins.CheckPluginRequest(image=image)
    needed = list(managers.call(lambda stub: stub.CheckPlugin, request, timeout=CALL_TIMEOUT).privileges)
    if needed:
        output.note("The plugin runs as root on every node, with these privileges:")
        for each in needed:
            output.note(_privilege_line(each))
        if not grant:
            typer.confirm("Grant them (--grant-all-permissions)?", abort=True, err=True)
    return needed


def _get(managers: Managers, name: str, wait: int = 0) -> plugins.PluginSummary:
    request = plugins.GetPluginRequest(reference=name, wait_seconds=wait)
    found: plugins.PluginSummary = managers.call(lambda stub: stub.GetPlugin, request, timeout=wait + CALL_TIMEOUT)
    return found


def _update(context: typer.Context, **fields: Any) -> None:
    managers, request = session(context).control(), plugins.UpdatePluginRequest(**fields)
    _finish(managers, managers.call(lambda stub: stub.UpdatePlugin, request, timeout=CALL_TIMEOUT))


def _finish(managers: Managers, changed: plugins.ChangedPlugin) -> None:
    """Waits until the nodes have applied a change. Raises FailedPrecondition."""
    for warning in changed.warnings:
        output.note(f"Warning: {warning}")
    if problem := failure(_get(managers, changed.name, START_TIMEOUT)):
        raise FailedPrecondition(problem)
    output.line(changed.name)
