"""Codecs for the settings that only standalone containers have, or that services write differently. See `parts`."""

import operator
from collections.abc import Iterable, Iterator

from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.ports import MAX_CONTAINER_PORTS, at_most, port_range, ports_of
from swarm.specs.syntax import fields
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker.parts import Codec, Json, messages, nanoseconds

_LONGEST_ADDRESS = 64  # characters; enough for IPv6 with brackets and a zone


def read_exposed(texts: Iterable[str], where: str = "the container") -> list[str]:
    """Each single port as `80/tcp`. Raises InvalidArgument."""
    ports = (f"{number}/{protocol}" for numbers, protocol in map(ports_of, texts) for number in numbers)
    return at_most(MAX_CONTAINER_PORTS, ports, where)


def _bindings(ports: Iterable[containers.LocalPort]) -> Json:
    found: Json = {}
    for port in ports:
        numbers = "-".join(str(number) for number in (port.host_port, port.last_host_port) if number)
        binding = {"HostIp": port.host_ip, "HostPort": numbers}
        found.setdefault(f"{port.container_port}/{port.protocol or 'tcp'}", []).append(binding)
    return found


def _read_bindings(bindings: Json) -> list[containers.LocalPort]:
    return [
        with_host_ports(
            containers.LocalPort(protocol=protocol, container_port=number, host_ip=_host_ip(place)),
            str(place.get("HostPort") or "0"),
        )
        for number, protocol, place in at_most(MAX_CONTAINER_PORTS, _single_bindings(bindings), "the container")
    ]


def _single_bindings(bindings: Json) -> Iterator[tuple[int, str, Json]]:
    for text, places in bindings.items():
        numbers, protocol = ports_of(text)
        if places:
            yield from ((number, protocol, place) for number in numbers for place in places)


def _host_ip(place: Json) -> str:
    """Reads the `HostIp` of a port binding, and refuses a long one.

    Each port of a range gets a copy of this text, so its length matters."""
    address: str = place.get("HostIp") or ""
    if len(address) > _LONGEST_ADDRESS:
        raise InvalidArgument(f"invalid host address: {address[:80]!r}")
    return address


def with_host_ports(port: containers.LocalPort, text: str) -> containers.LocalPort:
    """Sets the host's side of `port`: `8080`, one port of `8080-8089`, or any for `0`. Raises InvalidArgument."""
    if text != "0":
        numbers = port_range(text)
        if not numbers:
            raise InvalidArgument(f"invalid port specification: {text[:80]!r}: write it as 8080 or 8080-8089")
        port.host_port, port.last_host_port = numbers[0], numbers[-1] if len(numbers) > 1 else 0
    return port


def _read_host(text: str) -> str:
    """Turns `NAME:ADDRESS` or `NAME=ADDRESS` into `ADDRESS NAME`, the form that services have."""
    if not all(fields.split_host(text)):
        raise InvalidArgument(f"bad format for add-host: {text[:80]!r}: write NAME:ADDRESS")
    return fields.host(text)


def _show_host(line: str) -> str:
    address, _, name = line.partition(" ")
    return f"{name}:{address}"


def _device(device: types.Device) -> Json:
    return {"PathOnHost": device.host, "PathInContainer": device.container, "CgroupPermissions": device.access}


def _read_device(device: Json) -> types.Device:
    host = device.get("PathOnHost") or ""
    return types.Device(
        host=host,
        container=device.get("PathInContainer") or host,
        access=device.get("CgroupPermissions") or "rwm",
    )


def _device_request(request: containers.DeviceRequest) -> Json:
    return {
        "Driver": request.driver,
        "Count": request.count,
        "DeviceIDs": list(request.ids),
        "Capabilities": [list(request.capabilities)],
        "Options": {},
    }


def _read_device_request(request: Json) -> containers.DeviceRequest:
    alternatives = request.get("Capabilities") or [[]]
    if len(alternatives) > 1:
        raise InvalidArgument("a request for devices names one set of capabilities")
    return containers.DeviceRequest(
        driver=request.get("Driver") or "",
        count=request.get("Count") or 0,
        ids=request.get("DeviceIDs") or (),
        capabilities=alternatives[0],
    )


KEYS = Codec(lambda keys: {key: {} for key in keys}, read_exposed)
PORT_BINDINGS = Codec(_bindings, _read_bindings)
EXTRA_HOSTS = Codec(lambda lines: list(map(_show_host, lines)), lambda texts: list(map(_read_host, texts)))
DEVICES = messages(_device, _read_device)
DEVICE_REQUESTS = messages(_device_request, _read_device_request)
LIMIT = Codec(lambda value: value, lambda value: max(value, 0))  # -1: none
SECONDS = Codec(lambda span: span.seconds, lambda seconds: nanoseconds(operator.index(seconds) * 10**9))
