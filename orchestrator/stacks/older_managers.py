"""Adapts a stack to managers that do not know all it says. Manifests that they took before must still deploy."""

from __future__ import annotations

from copy import deepcopy

from swarm.basics.names import HOOK_LABEL, HOOK_WEIGHT_LABEL, some_of
from swarm.rules.feature_levels import DEPLOYMENT_HINTS, FINISH_UPGRADE, POD_LIFECYCLE, PODS
from swarm.specs.manifests import clear_later_settings, is_hook, is_of_manifest
from swarm.specs.networking.networks import partner_of
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.stacks.hooks import order_hooks
from orchestrator.stacks.messages import size_problem
from orchestrator.stacks.model import CurrentObjects, Stack


def adapt(stack: Stack, current: CurrentObjects) -> list[str]:
    """Changes the stack, and returns warnings."""
    warnings = []
    if not current.has_level(DEPLOYMENT_HINTS):
        for spec in stack.services:
            spec.retries_steps = False
    hooks = [spec.name for spec in stack.services if is_hook(spec)]
    if hooks and (not current.has_level(POD_LIFECYCLE) or size_problem(stack, current)):
        order_hooks(stack, "pre-install")
        for spec in stack.services:
            spec.labels.pop(HOOK_LABEL, None)  # a new leader would act on it, and an old one would not
            spec.labels.pop(HOOK_WEIGHT_LABEL, None)
        warnings.append(
            f"the hooks {some_of(hooks)} run whenever they change, and only those of pre-install run first; "
            f"phases need feature level {POD_LIFECYCLE}, and a stack with a history"
        )
    if not current.has_level(POD_LIFECYCLE) and (names := _clear_host_aliases(stack)):
        warnings.append(f"the Services that select one pod of {some_of(names)} are ignored; {FINISH_UPGRADE}")
    if not current.has_level(POD_LIFECYCLE) and (names := _clear_later_settings(stack, current)):
        warnings.append(
            f"preStop, runAsNonRoot, anti-affinity, the delays of probes and the variables of Services have no effect on "
            f"{some_of(names)} yet; {FINISH_UPGRADE}"
        )
    if not current.has_level(PODS):
        if names := [spec.name for spec in stack.services if _needs_order(spec)]:
            warnings.append(f"the replicas of {some_of(names)} start together, not in order; {FINISH_UPGRADE}")
        for spec in stack.services:
            spec.ordered = spec.shares_task_id = False
    return warnings


def _clear_host_aliases(stack: Stack) -> list[str]:
    """Returns the services that lose some."""
    names = []
    for spec in filter(is_of_manifest, stack.services):
        for attachment in spec.task.networks:
            if attachment.host_aliases:
                attachment.host_aliases.clear()
                names.append(spec.name)
    return names


def _needs_order(spec: ServiceSpec) -> bool:
    return spec.ordered and spec.mode.replicated.replicas > 1 and not partner_of(spec.task)


def _clear_later_settings(stack: Stack, current: CurrentObjects) -> list[str]:
    """Returns the services that lose some. A new service keeps its guard, so the managers refuse it."""
    names, stored = [], current.by_name("service")
    for spec in filter(is_of_manifest, stack.services):
        if not spec.task.container.service_variables.env:
            spec.task.container.ClearField("service_variables")
        before = deepcopy(spec.task)
        clear_later_settings(spec.task, guards=spec.name in stored)
        if spec.task.placement.avoid:
            spec.task.placement.ClearField("avoid")
        if spec.task != before:
            names.append(spec.name)
    return names
