"""The names, settings and privileges of managed plugins. Pure."""

from collections.abc import Iterable, Mapping
from copy import deepcopy
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.references import parse_image_reference
from swarm.specs.syntax.checks import check_text
from swarm.v1.plugins_pb2 import PluginConfig, PluginPrivilege, PluginSpec, PluginSummary

MAX_SETTING = 16 << 10  # characters
START_TIMEOUT = 120  # seconds that commands wait for the nodes, which may have to pull the plugin


def plugin_name(reference: str) -> str:
    """A plugin's name as Docker shows it: NAME:TAG. Raises InvalidArgument."""
    short = parse_image_reference(reference).shortened()
    return short.swarm_name or short.tagged


def settable(config: PluginConfig) -> dict[str, Any]:
    """The parts of the configuration that users can set, by keys such as `DEBUG.value` and `cache.source`."""
    groups: dict[str, Iterable[Any]] = {
        "value": (*config.env, config.args),
        "source": config.mounts,
        "path": config.linux.devices,
    }
    return {f"{part.name}.{field}": part for field, parts in groups.items() for part in parts if field in part.settable}


def change_settings(spec: PluginSpec, given: Mapping[str, str]) -> None:
    """Writes the given settings into the plugin's spec.

    A key may leave out its field. Raises InvalidArgument, which shows no value."""
    known = settable(spec.config)
    for name, value in given.items():
        key = next((key for key, part in known.items() if name in (key, part.name)), "")
        if not key:
            names = ", ".join(part.name for part in known.values()) or "none"
            raise InvalidArgument(f'plugin "{spec.name}" has no setting {name[:80]!r}; it has: {names}')
        check_text(name, value, maximum=MAX_SETTING)
        if value and not key.endswith(".value") and not value.startswith("/"):
            raise InvalidArgument(f"{name}: give an absolute path on the nodes")
        spec.settings[key] = value


def configured(spec: PluginSpec) -> PluginConfig:
    """The configuration with the settings in place of its defaults."""
    config = deepcopy(spec.config)
    for key, part in settable(config).items():
        if key in spec.settings and isinstance(part, PluginConfig.Arguments):
            part.value[:] = spec.settings[key].split()
        elif key in spec.settings:
            setattr(part, key.rpartition(".")[2], spec.settings[key])
    return config


def environment(config: PluginConfig) -> list[str]:
    return [f"{each.name}={each.value}" for each in config.env if each.HasField("value")]


def privileges(config: PluginConfig) -> list[PluginPrivilege]:
    """What the plugin may do beyond an ordinary container, with Docker's names."""
    found = [
        ("network", ["host"] if config.network.type == "host" else []),
        ("host ipc namespace", ["true"] if config.ipc_host else []),
        ("host pid namespace", ["true"] if config.pid_host else []),
        *(("mount", [mount.source]) for mount in config.mounts),
        *(("device", [device.path]) for device in config.linux.devices),
        ("allow-all-devices", ["true"] if config.linux.allow_all_devices else []),
        ("capabilities", list(config.linux.capabilities)),
    ]
    return [PluginPrivilege(name=name, value=value) for name, value in found if any(value)]


def failure(summary: PluginSummary) -> str:
    """Why a change of the plugin has not taken effect on all ready nodes. Empty if it has."""
    failed = sorted((node for node in summary.nodes if node.error or node.pending), key=lambda node: node.pending)
    if not failed:
        return ""
    spec, first = summary.plugin.spec, failed[0]
    nodes = first.node + (f" and {len(failed) - 1} more" if failed[1:] else "")
    reason = first.error or f"has not {'started' if spec.enabled else 'stopped'} yet"
    return f'on node {nodes}, plugin "{spec.name}" {reason}; the nodes keep trying, see `swarmctl plugin ls`'
