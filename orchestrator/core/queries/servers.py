"""Says whether a service is a server, or a program that may be meant to finish. Pure.

If a server exits, that is an outage even with exit code 0.
"""

from collections.abc import Iterable

from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import Service, Task


def has_domain_or_published_port(service: Service) -> bool:
    """Whether the service has a domain or a published port."""
    return bool(service.spec.routes or service.spec.ports)


def is_server(service: Service, tasks: Iterable[Task]) -> bool:
    """Whether the service has a domain or a published port, or one of its `tasks` has listened on a port. False for a job."""
    has_listened = (task.status.open_ports or task.expected.ports for task in tasks)
    return not is_job(service.spec) and (has_domain_or_published_port(service) or any(has_listened))
