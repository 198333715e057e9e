"""Answers the questions that the translation of manifests has about the swarm."""

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

from swarm.basics.packing import unpacked
from swarm.v1 import control_pb2 as control

from orchestrator.client.stacks.current import of_stack, read_swarm
from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.model import Kind

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


def read_installed(managers: Callable[[], Caller[ControlStub]], stack: str) -> Installed:
    """Connects at the first question, because most files raise none."""
    read = cache(lambda: read_swarm(managers(), of_stack(stack)))

    def find(kind: Kind, name: str) -> Any:
        current, _ = read()
        return current.by_name(kind).get(name)

    @cache
    def config(name: str) -> bytes | None:
        if (listed := find("config", name)) is None:
            return None
        request = control.GetRequest(kind="config", reference=listed.id)
        found: Any = unpacked(managers().call(lambda stub: stub.GetObject, request).object)
        return bytes(found.spec.data)

    def may_autoscale(name: str) -> bool:
        service = find("service", name)
        return service is None or bool(service.spec.autoscale.max_replicas)

    def feature_level() -> int:
        _, cluster = read()
        return cluster.feature_level

    return Installed(
        has_secret=lambda name: find("secret", name) is not None,
        config=config,
        may_autoscale=may_autoscale,
        feature_level=feature_level,
    )
