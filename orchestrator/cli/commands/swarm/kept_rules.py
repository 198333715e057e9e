"""Lists the services for which an upgrade keeps a guess of the previous release. It works with the managers of both."""

from collections.abc import Iterator

from swarm.rules.earlier_roles import EarlierSwarm, describe_record
from swarm.specs.storage.roles import record_in_force
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Filter
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.client.caller import Caller
from orchestrator.client.calls import task_pages
from orchestrator.client.objects import list_objects, list_services


def describe_kept_rules(managers: Caller[ControlStub]) -> list[str]:
    """A heading, and a line for each service that gets a record. Empty if none does."""

    def tasks_of(service_id: str) -> Iterator[types.Task]:
        for page in task_pages(managers, [Filter(key="service", value=service_id)], with_exited=True):
            yield from page.tasks

    found = EarlierSwarm(list_services(managers), list_objects(managers, "volume"), tasks_of).find_records()
    texts = {service.spec.name: describe_record(record_in_force(record, service.spec)) for service, record in found}
    lines = [f"  {name}: {text}" for name, text in texts.items() if text]
    return ["The upgrade records how these services are protected and placed today:", *lines] if lines else []
