"""Orders the hooks of Helm by `depends_on`. `delivery.releases.hooks` decides which of them a release runs.

The order depends on the event: one job may run after an installation, and before each upgrade.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import HOOK_LABEL, HOOK_WEIGHT_LABEL, some_of
from swarm.specs.manifests import is_hook, is_of_manifest, phases_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.messages import size_problem
from orchestrator.stacks.model import CurrentObjects, Stack

type Edge = tuple[str, types.ServiceDependency]  # the name of a service, and what it waits for


def order_hooks(stack: Stack, before: str, after: str = "") -> None:
    """The hooks of the phase `before` run one by one, then the workloads start, and then the hooks of `after` run."""
    hooks = sorted(filter(is_hook, stack.services), key=lambda spec: (_weight(spec), spec.name))
    first = [spec for spec in hooks if before in phases_of(spec)]
    last = [spec for spec in hooks if after in phases_of(spec) and before not in phases_of(spec)]
    workloads = [spec for spec in stack.services if is_of_manifest(spec) and HOOK_LABEL not in spec.labels]
    chain = [*first, *last]
    pairs = [(hook, earlier) for place, hook in enumerate(chain) for earlier in chain[:place]]
    pairs += [(spec, hook) for spec in workloads for hook in first]
    pairs += [(hook, spec) for hook in last for spec in workloads if not is_job(spec)]
    if pairs:
        _depend(stack, [*_edges(stack.services), *((spec.name, _dependency_on(other)) for spec, other in pairs)])


def drop_phases(stack: Stack, current: CurrentObjects) -> list[str]:
    """Turns the hooks into plain jobs if the stack is too large for a release, which would run them. Returns warnings.

    Raises FailedPrecondition unless the stack runs that way already, because a migration could come too late or twice."""
    hooks = [spec.name for spec in stack.services if is_hook(spec)]
    if not (hooks and size_problem(stack, current)):
        return []
    jobs = [each.spec for each in current.services if stack.owns(each.spec) and is_job(each.spec)]
    if not jobs or any(map(is_hook, jobs)):
        raise FailedPrecondition(
            f"stack {stack.name} is too large for a release, so its hooks {some_of(hooks)} cannot run in their phases; "
            "split the stack, or remove their annotation helm.sh/hook"
        )
    order_hooks(stack, "pre-install")
    for spec in stack.services:
        spec.labels.pop(HOOK_LABEL, None)
        spec.labels.pop(HOOK_WEIGHT_LABEL, None)
    return [
        f"the hooks {some_of(hooks)} run whenever they change, and only those of pre-install run first; "
        "phases need a stack with a history"
    ]


def keep_order(stack: Stack, current: CurrentObjects) -> None:
    """Gives the stack the order that its last release has stored."""
    if hooks := {spec.name for spec in stack.services if is_hook(spec)}:
        names = {spec.name for spec in stack.services}
        stored = _edges(service.spec for name, service in current.by_name("service").items() if name in names)
        kept = [(name, each) for name, each in stored if each.service in names and {name, each.service} & hooks]
        _depend(stack, [*kept, *_edges(stack.services)])


def _weight(spec: types.ServiceSpec) -> int:
    with suppress(ValueError):  # Helm takes such a weight for 0 too
        return int(spec.labels.get(HOOK_WEIGHT_LABEL, "0"))
    return 0


def _dependency_on(spec: types.ServiceSpec) -> types.ServiceDependency:
    condition = types.DEPENDENCY_CONDITION_COMPLETED if is_job(spec) else types.DEPENDENCY_CONDITION_HEALTHY
    return types.ServiceDependency(service=spec.name, condition=condition)


def _edges(specs: Iterable[types.ServiceSpec]) -> Iterator[Edge]:
    return ((spec.name, deepcopy(each)) for spec in specs for each in spec.depends_on)


def _depend(stack: Stack, edges: Sequence[Edge]) -> None:
    """Replaces all dependencies. An edge is left out if it repeats an earlier one, or would close a cycle."""
    found: dict[str, dict[str, types.ServiceDependency]] = {spec.name: {} for spec in stack.services}
    for name, dependency in edges:
        if name not in _reached(dependency.service, found):
            found[name].setdefault(dependency.service, dependency)
    for spec in stack.services:
        del spec.depends_on[:]
        spec.depends_on.extend(each for _, each in sorted(found[spec.name].items()))


def _reached(start: str, waits_for: Mapping[str, Iterable[str]]) -> set[str]:
    reached, left = {start}, [start]
    while left:
        new = set(waits_for.get(left.pop(), ())) - reached
        reached |= new
        left += new
    return reached
