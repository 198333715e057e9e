"""Says whether a route still leads to a *closed port*: one on which the task did not listen when it started. Pure.

A change of a route replaces no task, so the task's status may name a port to which no route leads any more.
"""

from swarm.network.listeners import STARTED_ALTHOUGH
from swarm.rules.task_causes import started_with_closed_port
from swarm.v1.types_pb2 import TASK_CAUSE_ROUTE_CLOSED, Service, Task


def has_route_to_closed_port(service: Service, task: Task) -> bool:
    """Whether the task started without listening on the port of a route, and the routes have not been corrected since."""
    return started_with_closed_port(task.status) and not _is_closed_port_problem_solved(service, task)


def append_or_clear_route_problem(service: Service | None, shown: Task) -> None:
    """Appends the task's `route_problem` to its status message, unless all routes now lead to open ports.

    If they all do, the status's `route_problem` and `cause` are cleared instead.
    `shown` is changed in place, so it must be a copy of the stored task."""
    if service is not None and _is_closed_port_problem_solved(service, shown):
        shown.status.ClearField("cause")
        shown.status.ClearField("route_problem")
    elif shown.status.route_problem:
        shown.status.message += STARTED_ALTHOUGH + shown.status.route_problem


def _is_closed_port_problem_solved(service: Service, task: Task) -> bool:
    """Whether the task started with a closed port, but the service's current routes all lead to ports that it has opened."""
    status = task.status
    return status.cause == TASK_CAUSE_ROUTE_CLOSED and all(
        route.port in status.open_ports for route in service.spec.routes
    )
