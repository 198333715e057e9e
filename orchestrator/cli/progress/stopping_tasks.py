"""Names the tasks of a stack that take long to stop, for a command that waits for a release as a whole."""

from collections.abc import Iterator

from swarm.v1 import control_pb2 as control

from orchestrator.cli.invocation import Managers
from orchestrator.client.calls import task_pages
from orchestrator.client.objects import list_services
from orchestrator.client.stacks.current import of_stack

_STOPPING = (("desired-state", "shutdown"), ("desired-state", "remove"), ("current-state", "running"))


def finishing_tasks(managers: Managers, stack: str) -> Iterator[str]:
    """Yields a sentence with the deadline of each."""
    services = [("service", each.id) for each in list_services(managers, [of_stack(stack)])]
    if not services:
        return
    for page in task_pages(managers, [control.Filter(key=key, value=value) for key, value in (*services, *_STOPPING)]):
        yield from (f"{each.task} on {each.node} {each.held_up}" for each in page.names if each.held_up)
