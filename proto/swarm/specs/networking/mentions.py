"""The host names of a service, and the addresses that a text mentions, as in `web:8000` or `http://web/`. Pure."""

import re
from collections.abc import Collection, Mapping

from swarm.v1.types_pb2 import ContainerSpec, ServiceSpec

NO_PORT = 0  # of a URL that names none
_MAX_NAME = 255  # bytes of a host name
# Both begin with the colon, which a search finds far more quickly than a name.
_PORT = re.compile(rb":(?<=[\w.-]:)(\d{1,5})\b")
_URL = re.compile(rb"://([\w.-]++)(?!:)")
_NAME = re.compile(rb"[\w.-]+")

type Addresses = Mapping[str, Collection[int]]  # the ports with which a text names each host


def service_names(spec: ServiceSpec) -> list[str]:
    """The service's name and its aliases."""
    return [spec.name, *(alias for each in spec.task.networks for alias in each.aliases)]


def host_names(spec: ServiceSpec) -> set[str]:
    """All names that lead to tasks of the service."""
    return {*service_names(spec), spec.task.container.hostname} - {""}


def addresses_in_settings(container: ContainerSpec) -> Addresses:
    """The addresses that the container's command and variables mention."""
    return addresses_in("\n".join((*container.command, *container.args, *container.env)).encode())


def addresses_in(text: bytes) -> Addresses:
    found = {name.decode(): {NO_PORT} for name in _URL.findall(text)}
    backwards = text[::-1]
    for port in _PORT.finditer(text):
        colon = len(text) - port.start()
        if name := _NAME.match(backwards, colon, colon + _MAX_NAME):
            found.setdefault(name[0][::-1].decode(), set()).add(int(port[1]))
    return found
