"""Decides how requests change managed plugins, and what responses show of them. Pure."""

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InUse, InvalidArgument, ResourceExhausted
from swarm.basics.names import some_of
from swarm.identity.redaction import HIDDEN_PASSWORD
from swarm.specs.images.plugins import change_settings, plugin_name, privileges, settable
from swarm.specs.storage.volumes import DRIVER, driver_name, is_driver_name, plugin_of
from swarm.v1 import plugins_pb2 as plugins
from swarm.v1.control_pb2 import VolumeSummary

from orchestrator.core.queries.lookup import find
from orchestrator.core.queries.plugins import plugin_states_on_nodes, volume_plugins_of
from orchestrator.core.store import Change, Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.validation.capacity import MAX_PLUGINS

# All plugins together must fit into one message to a node.
MAX_BYTES = 64 << 10


def find_plugin(snapshot: Snapshot, reference: str) -> plugins.Plugin:
    """Finds a plugin by its id or name, which may leave out `:latest`. Raises NotFound, InvalidArgument."""
    with suppress(InvalidArgument):
        if (found := snapshot.table(kinds.PLUGIN).by_name(plugin_name(reference))) is not None:
            return found
    return find(snapshot, kinds.PLUGIN, reference)


def summary(snapshot: Snapshot, plugin: plugins.Plugin) -> plugins.PluginSummary:
    made = plugins.PluginSummary(plugin=plugin, nodes=plugin_states_on_nodes(snapshot, plugin))
    made.plugin.spec.settings.update(dict.fromkeys(plugin.spec.settings, HIDDEN_PASSWORD))
    return made


def install(
    snapshot: Snapshot, request: plugins.InstallPluginRequest, resolved: plugins.PluginSpec, id_: str
) -> list[Change]:
    """Installs a plugin in the swarm. `resolved` has what the registry says of the image. Raises SwarmError."""
    spec, table = deepcopy(resolved), snapshot.table(kinds.PLUGIN)
    spec.name, spec.enabled = plugin_name(request.alias or request.image), request.enabled
    if driver_name(spec.name) == DRIVER or not is_driver_name(spec.name):
        raise InvalidArgument(f'a plugin cannot have the name "{driver_name(spec.name)}"; choose another with --alias')
    if table.by_name(spec.name) is not None:
        raise AlreadyExists(f'plugin "{spec.name}" exists already; upgrade it, or choose another name with --alias')
    if len(table) >= MAX_PLUGINS:
        raise ResourceExhausted(f"there are {MAX_PLUGINS} plugins already; remove one with `swarmctl plugin rm`")
    _check_granted(resolved, request.granted)
    change_settings(spec, request.settings)
    _check_size(spec)
    return [Create(plugins.Plugin(id=id_, spec=spec))]


def update(
    snapshot: Snapshot,
    request: plugins.UpdatePluginRequest,
    resolved: plugins.PluginSpec | None,
    volumes: Sequence[VolumeSummary],
) -> list[Change]:
    """Changes or upgrades a plugin.

    `resolved` is the image of an upgrade. `volumes` are those of all nodes. Raises SwarmError."""
    stored = find_plugin(snapshot, request.reference)
    changed = copy_of(stored)
    spec = changed.spec
    if resolved is not None:
        _check_granted(resolved, request.granted)
        spec.ClearField("config")
        spec.MergeFrom(resolved)
        for key in dropped_settings(stored.spec, resolved):
            del spec.settings[key]
    if request.HasField("enabled"):
        spec.enabled = request.enabled
    change_settings(spec, request.settings)
    _check_size(spec)
    if changed == stored:
        return []
    if stored.spec.enabled and not request.force and (users := _users(snapshot, spec.name, volumes)):
        raise InUse(
            f'plugin "{spec.name}" is used by {some_of(users)}; stopping the plugin may kill their containers, so '
            "remove them first, or add --force"
        )
    return [Update(changed)]


def dropped_settings(old: plugins.PluginSpec, new: plugins.PluginSpec) -> list[str]:
    return sorted(set(old.settings) - settable(new.config).keys())


def remove(
    snapshot: Snapshot, plugin: plugins.Plugin, volumes: Sequence[VolumeSummary], *, force: bool
) -> list[Change]:
    """Removes a plugin. Raises InUse."""
    name = plugin.spec.name
    users = [f'volume "{each.spec.name}"' for each in volumes if plugin_of(each.spec) == driver_name(name)]
    if not force and (users := [*_users(snapshot, name, volumes), *users]):
        raise InUse(f'plugin "{name}" is used by {some_of(users)}; remove them first, or add --force')
    if not force and plugin.spec.enabled:
        raise InUse(f'plugin "{name}" is enabled; disable it first, or add --force')
    return [Remove(kinds.PLUGIN, plugin.id)]


def _users(snapshot: Snapshot, plugin: str, volumes: Sequence[VolumeSummary]) -> list[str]:
    """The services that use the plugin, or else the containers."""
    driver = driver_name(plugin)
    services = [
        f'service "{service.spec.name}"'
        for service in snapshot.services
        if not service.removing
        and any(driver in volume_plugins_of(snapshot, spec.task) for spec in snapshot.specs_of(service))
    ]
    held = (each for volume in volumes for each in volume.nodes if each.tasks and plugin_of(each.spec) == driver)
    return sorted(services or {f"containers on {each.node_name}" for each in held})


def _check_granted(resolved: plugins.PluginSpec, granted: Sequence[plugins.PluginPrivilege]) -> None:
    """Raises FailedPrecondition if the plugin needs a privilege that was not granted.

    The tag may have moved since the user saw the privileges."""
    for needed in privileges(resolved.config):
        if not any(each.name == needed.name and set(needed.value) <= set(each.value) for each in granted):
            raise FailedPrecondition(
                f"the plugin {resolved.image} needs a privilege that was not granted ({needed.name}: "
                f"{', '.join(needed.value)}); repeat the command"
            )


def _check_size(spec: plugins.PluginSpec) -> None:
    if spec.ByteSize() > MAX_BYTES:
        raise InvalidArgument(f'plugin "{spec.name}" has more than {MAX_BYTES >> 10} KiB of configuration and settings')
