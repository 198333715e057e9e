"""Reads the objects that a plan needs, and asks the managers whether they would accept the plan."""

from __future__ import annotations

import secrets
from typing import Any

from swarm.names import STACK_LABEL
from swarm.packing import unpacked
from swarm.v1 import control_pb2 as control

from orchestrator.cli.invocation import Managers, listed
from orchestrator.cli.objects import list_networks, list_services
from orchestrator.stacks.messages import check_request
from orchestrator.stacks.model import Present, Stack
from orchestrator.stacks.plan import Plan

CHECKS_STACKS = 4  # the first feature level at which managers can check a stack
CHECK_TIMEOUT = 30.0  # seconds; the managers ask the nodes about published ports


def of_stack(name: str) -> control.Filter:
    """The filter for the objects of a stack."""
    return control.Filter(key="label", value=f"{STACK_LABEL}={name}")


def read_present(managers: Managers, *wanted: control.Filter) -> Present:
    """The objects that match the filters. Compares no contents."""

    def objects(kind: str) -> list[Any]:
        pages = listed(managers, lambda stub: stub.ListObjects, wanted, kind=kind)
        return [unpacked(one) for page in pages for one in page.objects]

    return Present(
        services=list_services(managers, wanted),
        networks=list_networks(managers, wanted),
        volumes=objects("volume"),
        secrets=objects("secret"),
        configs=objects("config"),
        feature_level=feature_level(managers),
    )


def feature_level(managers: Managers) -> int:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster.feature_level


def check_with_managers(managers: Managers, stack: Stack, plan: Plan) -> control.CheckStackResponse | None:
    """What the managers would refuse, and which contents differ. None if the managers are too old to check that."""
    if feature_level(managers) < CHECKS_STACKS:
        return None
    request = check_request(stack, plan, secrets.token_bytes(32))
    return managers.call(lambda stub: stub.CheckStack, request, timeout=CHECK_TIMEOUT)
