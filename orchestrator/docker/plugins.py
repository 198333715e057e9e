"""Translates managed plugins from and to Docker's JSON. Pure."""

from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import is_capability
from swarm.specs.images.plugins import configured, environment
from swarm.text.escaping import visible
from swarm.v1.plugins_pb2 import Plugin, PluginConfig

from orchestrator.docker.loose import Loose, parse

VOLUME_DRIVER = "docker.volumedriver/1.0"
_KINDS = {
    "networkdriver": "a network plugin",
    "ipamdriver": "an IPAM plugin",
    "logdriver": "a logging plugin",
    "authz": "an authorization plugin",
    "metricscollector": "a metrics plugin",
    "secretprovider": "a secrets plugin",
    "csicontroller": "a CSI plugin",
    "csinode": "a CSI plugin",
}


def read_config(image: str, resolved: str) -> PluginConfig:
    """Reads the configuration of a plugin's image.

    `resolved` is `ResolveImageResponse.config`. Raises InvalidArgument unless it is that of a volume plugin."""
    config = PluginConfig()
    try:
        found = parse(resolved.encode())
        if not isinstance(found, Loose) or not isinstance(found.get("Plugin"), Loose):
            raise InvalidArgument(f"{image} is an ordinary image, not a plugin; check its name")
        json_format.ParseDict(_fields(found["Plugin"], config.DESCRIPTOR), config)
    except (ValueError, TypeError, RecursionError, json_format.Error) as error:
        reason = visible(str(error))  # it may quote a lone surrogate, which gRPC cannot send
        raise InvalidArgument(f"the configuration of the plugin {image} is malformed: {reason:.200}") from error
    if VOLUME_DRIVER not in map(str.lower, config.interface.types):
        first = next(iter(config.interface.types), "")
        kind = _KINDS.get(first.lower().removeprefix("docker.").partition("/")[0], "an unknown kind of plugin")
        raise InvalidArgument(f"{image} is {kind} ({first[:80]!r}); only volume plugins are supported")
    if problem := _problem(config):
        raise InvalidArgument(f"the plugin {image} cannot run: {problem}")
    return config


def _fields(value: Any, descriptor: Any) -> Any:
    """Keeps the keys that are fields of the message, and gives them our spelling. Raises TypeError."""
    if descriptor is None or value is None:
        return value
    if isinstance(value, list):
        return [_fields(each, descriptor) for each in value]
    if not isinstance(
        value, Loose
    ):  # protobuf would look up a string's characters as names, and crash on a lone surrogate
        raise TypeError(f"{descriptor.name} must be an object")
    return {field.name: _fields(value.get(field.json_name), field.message_type) for field in descriptor.fields}


def _problem(config: PluginConfig) -> str:
    if not config.entrypoint:
        return "it has no entrypoint"
    if not config.interface.socket or "/" in config.interface.socket:
        return "its socket must be a file name"
    binds = [mount for mount in config.mounts if mount.type != "tmpfs"]
    for mount in binds:
        if mount.type != "bind" and {"bind", "rbind"}.isdisjoint(mount.options):
            return f"mounts of the type {mount.type[:80]!r} are not supported"
    for path in (
        config.propagated_mount,
        *(mount.source for mount in binds),
        *(each.path for each in config.linux.devices),
    ):
        if path and not (path.startswith("/") and path.isprintable()):
            return f"{path[:80]!r} is not an absolute path"
    return next(
        (f"{name[:80]!r} is not a capability" for name in config.linux.capabilities if not is_capability(name)), ""
    )


def shown_plugin(plugin: Plugin) -> dict[str, Any]:
    spec, current = plugin.spec, configured(plugin.spec)
    return {
        "Id": plugin.id,
        "Name": spec.name,
        "Enabled": spec.enabled,
        "PluginReference": spec.image,
        "Config": as_docker(spec.config),
        "Settings": {
            "Env": environment(current),
            "Args": list(current.args.value),
            "Mounts": as_docker(current.mounts),
            "Devices": as_docker(current.linux.devices),
        },
    }


def as_docker(value: Any) -> Any:
    """The JSON of messages whose fields have Docker's names."""
    if isinstance(value, Message):
        return {
            name.title().replace("_", ""): as_docker(getattr(value, name)) for name in value.DESCRIPTOR.fields_by_name
        }
    return value if isinstance(value, str | bool) else [as_docker(each) for each in value]
