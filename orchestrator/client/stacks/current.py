"""Reads the objects that a plan needs, and asks the managers whether they would accept the plan."""

import secrets
from collections.abc import Iterable
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Cluster

from orchestrator.client.calls import PAGE_SIZE, listed
from orchestrator.stacks.messages import check_request
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import StackPlan

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

CHECK_TIMEOUT = 30.0  # seconds; the managers ask the nodes about published ports


def of_stack(name: str) -> control.Filter:
    """The filter for the objects of a stack."""
    return control.Filter(key="label", value=f"{STACK_LABEL}={name}")


def read_current(managers: Caller[ControlStub], *wanted: control.Filter) -> CurrentObjects:
    """The objects that match the filters. Compares no contents."""
    return read_swarm(managers, *wanted)[0]


def read_swarm(managers: Caller[ControlStub], *wanted: control.Filter) -> tuple[CurrentObjects, Cluster]:
    """Reads the objects as `read_current` does, and the swarm's settings.

    It takes one round trip, and one for each further page."""
    lists = [(attrgetter("ListServices"), ""), (attrgetter("ListNetworks"), "")]
    lists += [(attrgetter("ListObjects"), kind) for kind in ("volume", "secret", "config")]
    *first_pages, settings = managers.call_all(
        *((method, control.ListRequest(filters=wanted, page_size=PAGE_SIZE, kind=kind)) for method, kind in lists),
        (attrgetter("GetCluster"), control.GetClusterRequest()),
    )
    managers.note_level(settings.cluster.feature_level)
    services, networks, volumes, stored_secrets, configs = (
        listed(managers, method, wanted, kind=kind, first=first)
        for (method, kind), first in zip(lists, first_pages, strict=True)
    )

    def objects(pages: Iterable[Any]) -> list[Any]:
        return [unpacked(one) for page in pages for one in page.objects]

    current = CurrentObjects(
        services=[summary.service for page in services for summary in page.services],
        networks=[network for page in networks for network in page.networks],
        volumes=objects(volumes),
        secrets=objects(stored_secrets),
        configs=objects(configs),
    )
    return current, settings.cluster


def check_with_managers(
    managers: Caller[ControlStub], stack: Stack, plan: StackPlan, built: Iterable[str] = ()
) -> control.CheckStackResponse:
    """What the managers would refuse, and which contents differ."""
    request = check_request(stack, plan, secrets.token_bytes(32))
    request.built_images.extend(built)
    return managers.call(lambda stub: stub.CheckStack, request, timeout=CHECK_TIMEOUT)
