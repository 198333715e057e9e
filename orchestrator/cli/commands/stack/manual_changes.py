"""Names the manual changes of a stack that a deployment undoes.

A setting was changed manually if it differs from what the last deployment of its service wrote. An adopted release only records
such changes, and image updates and rollbacks carry them along, so none of these counts as a deployment.
"""

import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from swarm.basics.errors import NotFound, PermissionDenied
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of, image_users
from swarm.specs.https.closed import open_routes, with_routes
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.cli.invocation import Managers
from orchestrator.client.stacks.current import check_with_managers
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import Create, StackPlan, Step, Update
from orchestrator.stacks.states import has_served, is_finished
from orchestrator.wording.spec_diff import HIDDEN, Difference, differences

WIDTH = 80
_NAMED_BY_KEY = {"Env": "variable", "Label": "label", "Labels": "container label"}  # by the title of the setting


def undone_changes(
    managers: Managers, stack: Stack, planned: StackPlan, current: CurrentObjects, *, resolves: bool = True
) -> list[str]:
    """One warning, or none. `resolves`: the deployment looks up or builds the images again."""
    if not _may_undo(stack, planned, current):
        return []
    history = _history(managers, stack.name)
    last, sources = history.releases[:1], {each.source for each in history.releases}
    is_as_released = all(has_served(each) and is_finished(each) for each in last) and not history.drift
    if is_as_released and stacks.RELEASE_SOURCE_ADOPTED not in sources:
        return []
    numbers = {each.number for spec in stack.services for each in _deployments(history, spec.name)}
    lines = list(_of_services(_history(managers, stack.name, numbers), stack, planned, current, resolves=resolves))
    if files := _changed_files(history):
        with suppress(PermissionDenied):  # only the managers can compare secrets
            checked = check_with_managers(managers, stack, planned)
            replaced = (each.replace(f" {stack.name}_", " ", 1) for each in checked.changed)
            lines += [f"{each}: its content" for each in replaced if each in files]
    wrapped = (
        textwrap.fill(line, WIDTH, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False)
        for line in lines
    )
    return ["\n".join(["deploying these files undoes manual changes:", *wrapped])] if lines else []


def _may_undo(stack: Stack, planned: StackPlan, current: CurrentObjects) -> bool:
    """Whether the deployment may undo a manual change.

    False saves a round trip: the stack is new, or runs as its files say."""

    def differs(step: Step) -> bool:
        if not isinstance(step, Update):
            return step.kind == "service"
        if step.kind != "service":
            return step.new_version and step.stored.number > 1
        went_back = step.stored.update_status.cause == types.UPDATE_CAUSE_REQUEST
        return went_back or any(differences(_unpinned(step.stored.spec), _unpinned(step.result), {}))

    return any(stack.owns(each.spec) for each in current.services) and any(map(differs, planned.steps))


def _history(managers: Managers, name: str, with_contents: Iterable[int] = ()) -> control.GetStackResponse:
    with suppress(NotFound):
        return managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name, releases=with_contents))
    return control.GetStackResponse()


def _deployments(history: control.GetStackResponse, service: str = "") -> Iterator[stacks.Release]:
    """The releases that may have given the service its spec, newest first. With no `service`: any spec."""
    updates = {each.number for each in history.requests if each.trigger == stacks.StackRequest.TRIGGER_IMAGE}
    numbers, newest = {each.number for each in history.releases}, None
    for release in history.releases:
        is_named = not service or any(each.name == service for each in release.services)
        is_undone = release.state == stacks.RELEASE_STATE_ROLLED_BACK or release.number > (newest or release.number)
        if is_undone or not is_named or release.source == stacks.RELEASE_SOURCE_ADOPTED or release.request in updates:
            continue
        if release.restores in numbers and service not in release.kept:
            newest = release.restores
            continue
        yield release
        if has_served(release) or release.state == stacks.RELEASE_STATE_SUPERSEDED:
            return  # after a failed release, the service may have rolled itself back to an earlier spec


def _changed_files(history: control.GetStackResponse) -> set[str]:
    """The secrets and configs that were changed by hand since the last deployment, named as in `Release.changes`."""
    since = next((each.number for each in _deployments(history)), 0)
    adopted = (
        each for each in history.releases if each.source == stacks.RELEASE_SOURCE_ADOPTED and each.number > since
    )
    changes = {*history.drift, *(change for each in adopted for change in each.changes)}
    return {change for change in changes if change.startswith(("secret ", "config "))}


def _of_services(
    history: control.GetStackResponse, stack: Stack, planned: StackPlan, current: CurrentObjects, *, resolves: bool
) -> Iterator[str]:
    names = {network.id: network.spec.name for network in current.networks}
    for step in planned.steps:
        if step.kind != "service" or not isinstance(step, Create | Update):
            continue
        name, key = step.spec.name, step.spec.name.removeprefix(f"{stack.name}_")
        deployed = [
            spec for each in _deployments(history, name) for spec in each.contents.services if spec.name == name
        ]
        if not deployed:
            continue
        if isinstance(step, Create):
            if _was_removed(history, key):
                yield f"{key}: its removal"
            continue
        for text in _undone(deployed, step.stored.spec, step.result, names):
            yield f"{key}: {text}"
        if resolves and _runs_earlier_digest(deployed[0], step.stored, step.result):
            yield f"{key}: its rollback to an earlier image of {step.result.task.container.image}"


def _was_removed(history: control.GetStackResponse, key: str) -> bool:
    """Whether another command has removed the object, and not a release that pruned it."""
    last = next((each for each in history.releases if f"-{key}" in each.changes), stacks.Release())
    return f"-{key}" in history.drift or last.source == stacks.RELEASE_SOURCE_ADOPTED


def _runs_earlier_digest(deployed: types.ServiceSpec, service: types.Service, result: types.ServiceSpec) -> bool:
    before, now = deployed.task.container, service.spec.task.container
    has_same_tag = before.image == now.image == result.task.container.image
    return (
        service.update_status.cause == types.UPDATE_CAUSE_REQUEST
        and has_same_tag
        and before.image_digest != now.image_digest
    )


def _undone(
    deployed: Sequence[types.ServiceSpec],
    stored: types.ServiceSpec,
    result: types.ServiceSpec,
    names: Mapping[str, str],
) -> Iterator[str]:
    """The changes from `stored` to `result` that touch what `stored` has from none of the `deployed` specs."""
    stored, result = _unpinned(stored), _unpinned(result)
    manual = [{each.title: _values(each) for each in differences(_unpinned(spec), stored, names)} for spec in deployed]
    for change in differences(stored, result, names):
        if not all(change.title in each for each in manual):
            continue
        touched = _values(change).intersection(
            *(each[change.title] for each in manual if HIDDEN not in each[change.title])
        )
        title = change.title.lower().replace(":", "")
        if HIDDEN in change.changed:
            yield title
        elif touched and (noun := _NAMED_BY_KEY.get(change.title)):
            yield f"{noun}{'' if len(touched) == 1 else 's'} {', '.join(sorted(touched))}"
        elif not touched.isdisjoint(change.changed):
            yield f"{title} {', '.join(sorted(touched))}"
        elif touched:
            is_single = len(change.before) == len(change.after) == 1
            old, new = (
                [each for each in side if is_single or each in touched] for side in (change.before, change.after)
            )
            yield f"{title} {', '.join(old) or 'none'} → {', '.join(new) or 'none'}"


def _values(difference: Difference) -> set[str]:
    return {*difference.before, *difference.after, *difference.changed}


def _unpinned(spec: types.ServiceSpec) -> types.ServiceSpec:
    """The spec without what the managers add.

    They add closed routes, what they know of images, and the versions of secrets and configs."""
    made = with_routes(spec, open_routes(spec))
    for container in image_users(made.task):
        container.image_digest, container.image_in_swarm = "", False
    for file in (*secrets_of(*containers_of(made.task)), *configs_of(made.task)):
        file.id = ""
    del made.task.placement.platforms[:], made.image_ports[:]
    made.image_database_port = 0
    return made
