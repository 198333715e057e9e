"""The variables that Kubernetes gives each container for the Services of its namespace. Hosts are names here, not addresses."""

import re
from collections import defaultdict
from collections.abc import Iterator

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import WORKLOADS, Object, Objects

MAX_VARIABLES = 2000  # for all workloads together, so that the stack's specs fit into a release


class ServiceVariables:
    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._given: dict[str, dict[str, str]] = defaultdict(dict)  # by namespace
        self._known: dict[str, dict[str, str]] = defaultdict(dict)
        services = [each for each in objects.all("Service") if each.spec["clusterIP"].peek() != "None"]
        for service in services:
            namespace = objects.namespace_of(service)
            for name, value in _variables(service, f"{service.name}.{namespace}.svc"):
                prefixed = _upper(f"{service.name}_{name}")
                self._known[namespace][prefixed] = value
                if name.startswith("SERVICE_"):  # REDIS_PORT=tcp://… breaks programs that expect a number
                    self._given[namespace][prefixed] = value
        self._are_many = sum(map(len, self._given.values())) * len(objects.all(*WORKLOADS)) > MAX_VARIABLES
        if self._are_many:
            services[0].root["metadata"]["name"].warn(
                "with so many Services, a container gets only those NAME_SERVICE_… variables that its manifest names"
            )

    def known(self, workload: Object) -> dict[str, str]:
        """What `$(NAME)` can refer to."""
        return self._known[self._objects.namespace_of(workload)]

    def of_container(self, workload: Object, container: Field) -> dict[str, str]:
        """What the container's environment has."""
        given = self._given[self._objects.namespace_of(workload)]
        names = re.findall(r"\w+", str(container.peek())) if self._are_many else given
        return {name: given[name] for name in sorted(names) if name in given}


def _variables(service: Object, host: str) -> Iterator[tuple[str, str]]:
    yield "SERVICE_HOST", host
    for position, port in enumerate(service.spec["ports"].entries()):
        number, protocol = str(port["port"].number()), port["protocol"].text("TCP").lower()
        url, link = f"{protocol}://{host}:{number}", f"PORT_{number}_{protocol}"
        if position == 0:
            yield from (("SERVICE_PORT", number), ("PORT", url))
        if name := port["name"].text():
            yield f"SERVICE_PORT_{name}", number
        yield from ((link, url), (f"{link}_PROTO", protocol), (f"{link}_PORT", number), (f"{link}_ADDR", host))


def _upper(name: str) -> str:
    return re.sub(r"[^A-Z0-9]", "_", name.upper())
