"""The MTU of networks, and how services name a network."""

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping

from swarm.basics.errors import AlreadyExists, InvalidArgument
from swarm.basics.names import NO_NETWORK
from swarm.specs.syntax import quantities
from swarm.specs.syntax.fields import separated
from swarm.v1.types_pb2 import (
    PORT_PROTOCOL_TCP,
    PORT_PROTOCOL_UDP,
    NetworkAttachmentConfig,
    NetworkSpec,
    PortMapping,
    TaskSpec,
)

# Both set the field `mtu`.
MTU_OPTIONS = ("com.docker.network.driver.mtu", "mtu")
MAX_MTU = 65535
BUILTIN = ("bridge", "host", "none")
RESERVED = "service:"  # the prefix of the auxiliary addresses that services may take as virtual IPs
SHARED = "container:"  # the prefix for the network of another container


def attachment_to(name: str, aliases: Iterable[str] = ()) -> NetworkAttachmentConfig:
    """The attachment to a network, or to that of another container. Raises InvalidArgument."""
    if name == SHARED:
        raise InvalidArgument(f"the network {SHARED} lacks a container or a service; write {SHARED}NAME")
    if name.startswith(SHARED):
        return NetworkAttachmentConfig(network=NO_NETWORK, container=name.removeprefix(SHARED), aliases=aliases)
    return NetworkAttachmentConfig(network=name, aliases=aliases)


def parse_attachment(text: str, where: str = "--network") -> NetworkAttachmentConfig:  # noqa: C901
    """Parses `NAME` or `name=NAME,alias=ALIAS[,alias=ALIAS…][,ip=ADDRESS][,task-alias=ALIAS…][,port=PORT:TARGET…]`.

    It may also have `host-alias=ALIAS:HOSTNAME`."""
    if "=" not in text:
        if not text.strip():
            raise InvalidArgument(f"{where} needs the name of a network")
        return attachment_to(text.strip())
    name, options = "", NetworkAttachmentConfig()
    for word in separated(text, where):
        key, _, value = word.partition("=")
        if key.strip() == "name":
            name = value
        elif key.strip() == "alias" and value:
            options.aliases.append(value)
        elif key.strip() == "task-alias" and value:
            options.task_aliases.append(value)
        elif key.strip() == "host-alias" and ":" in value:
            alias, _, hostname = value.partition(":")
            options.host_aliases[alias] = hostname
        elif key.strip() == "port":
            options.port_mappings.append(port_mapping(value, where))
        elif key.strip() == "ip" and value:
            options.virtual_ip = value
        else:
            raise InvalidArgument(f"{where} {text!r}: {word!r} is not known here; write name=NAME,alias=ALIAS")
    if not name:
        raise InvalidArgument(f"{where} {text!r} lacks name=NAME")
    made = attachment_to(name)
    made.MergeFrom(options)
    return made


def port_mapping(text: str, where: str) -> PortMapping:
    """Parses `80:8080` or `53:5353/udp`."""
    found = re.fullmatch(r"([0-9]{1,5}):([0-9]{1,5})(?:/(tcp|udp))?", text)
    if found is None:
        raise InvalidArgument(f"{where} {text!r} is not a port mapping; write PORT:TARGET[/udp], as in 80:8080")
    protocol = PORT_PROTOCOL_UDP if found[3] == "udp" else PORT_PROTOCOL_TCP
    return PortMapping(protocol=protocol, port=int(found[1]), target_port=int(found[2]))


def target_of(attachment: NetworkAttachmentConfig) -> str:
    """The reverse of `attachment_to`."""
    return f"{SHARED}{attachment.container}" if attachment.container else attachment.network


def partner_of(task: TaskSpec) -> str:
    """The container or service whose network a sidecar uses. Empty for other tasks."""
    return next((each.container for each in task.networks if each.container), "")


def set_options(spec: NetworkSpec, options: Mapping[str, str]) -> None:
    """Sets a network's driver options, and its MTU from them. Raises InvalidArgument."""
    spec.mtu = mtu_of(options)
    spec.options.update({key: value for key, value in options.items() if key not in MTU_OPTIONS})


def mtu_of(options: Mapping[str, str]) -> int:
    """The MTU in a network's options, or 0 if they have none. Raises InvalidArgument."""
    given = [quantities.count(value, f"option {key}", MAX_MTU) for key, value in options.items() if key in MTU_OPTIONS]
    return given[-1] if given else 0


def check_bridge_name(name: str, overlays: Collection[str]) -> None:
    """Raises AlreadyExists if a new bridge would hide one of the swarm's networks, which `overlays` names.

    Containers of that network would join the bridge at their next start. A node knows only the overlays that it uses, so its
    callers also check those that the managers know."""
    if name in overlays and name not in BUILTIN:
        raise AlreadyExists(f"network with name {name} already exists in the swarm; choose another name")


def endpoint_id(container_id: str, network_id: str) -> str:
    return hashlib.sha256(f"{container_id}/{network_id}".encode()).hexdigest()
