"""Changes of whole stacks."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from swarm.basics.errors import NotFound
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control

from orchestrator.client.objects import RESOLVE_TIMEOUT, change_object
from orchestrator.client.stacks.current import of_stack, read_current
from orchestrator.client.stacks.removal import begin_removal, check_unshared, finish_removal, forget_releases
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.console.changes.effect import Change, Effect, Form, Report
from orchestrator.console.paths import number_in, stack_path
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import removals
from orchestrator.wording import words
from orchestrator.wording.releases import images_of

if TYPE_CHECKING:
    from orchestrator.client.session import Session

MAX_NAMED = 20


def _roll_back_stack(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    name, number = form["of"], number_in(form, "number")
    stack = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    target = next((release for release in stack.releases if release.number == number), None)
    if target is None:
        raise NotFound(f'stack "{name}" has no release {number}; choose one on the page of the stack')
    # Before the real rollback, the user has confirmed the dry run's warning about a one-way release.
    request = control.RollBackStackRequest(name=name, number=number, dry_run=dry_run, crosses_one_way=True)
    warnings = managers.call(lambda stub: stub.RollBackStack, request, timeout=RESOLVE_TIMEOUT).release.warnings
    since = {change for release in stack.releases if release.number > number for change in release.changes}
    lines = [
        f"Images: {images_of(target) or 'none'}",
        f"Changed since then: {', '.join(sorted({*since, *stack.drift})) or 'nothing'}",
        "Services, configs and secrets return to that release, and later ones are removed",
        "No job runs again and no volume changes, so migrations stay applied",
        *(f"Warning: {each}" for each in warnings),
    ]
    return Effect(f"Roll back {name} to release {number}?", lines, stack_path(name))


def _approve(session: Session, form: Form, dry_run: bool) -> Effect:
    managers, name, number = session.control(), form["of"], number_in(form, "number")
    stack = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    if not dry_run:
        request = control.ApproveStackRequest(name=name, number=number)
        managers.call(lambda stub: stub.ApproveStack, request, timeout=RESOLVE_TIMEOUT)
    lines = [f"You accept this: {each.detail}" for each in stack.requests if each.number == number]
    return Effect(f"Approve request {number} of {name}?", lines, stack_path(name))


def _remove(session: Session, form: Form, dry_run: bool) -> Effect:
    """As `stack rm`. If the tasks take longer to stop than the browser waits, this still finishes."""
    managers, stack = session.control(), Stack(form["of"])
    named: dict[str, list[str]] = {}
    for step in removals(stack, read_current(managers, of_stack(stack.name))):
        named.setdefault(step.kind, []).append(step.stored.spec.name)
    if not named:
        raise NotFound(f"nothing found in stack: {stack.name}")
    lines = [f"Removes {words.plural(len(names), kind)}: {some_of(names, MAX_NAMED)}" for kind, names in named.items()]
    stored = control.GetStackResponse()
    with suppress(NotFound):  # it has no releases
        stored = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=stack.name))
    is_clone = stored.stack.HasField("copy")
    lines.append("Its releases are lost, so no rollback can undo this")
    lines.append("It is a clone, so its volumes and images go too" if is_clone else "Its volumes stay")
    if stored.source.id:
        lines.append("Following its repository or images ends")
    check_unshared(RemoteTarget(managers, lambda _: None), [stack.name])
    report = None
    if is_clone and not dry_run:
        forget_releases(RemoteTarget(managers, lambda _: None), [stack.name])  # the leader does the rest
        report = Report(f"Stack {stack.name} is being removed", [], "stacks")
    elif not dry_run:
        said: list[str] = []
        target = RemoteTarget(managers, said.extend)
        forget_releases(target, [stack.name])
        finish_removal(target, stack, begin_removal(target, stack, said.append), said.append)
        report = Report(f"Stack {stack.name} was removed", said, "stacks")
    return Effect(f"Remove the stack {stack.name}?", lines, stack_path(stack.name), is_final=True, report=report)


def _set_paused(session: Session, form: Form, dry_run: bool, *, paused: bool) -> Effect:
    name = form["of"]
    if not dry_run:
        change_object(session.control(), "source", name, lambda spec: setattr(spec, "paused", paused))
    if paused:
        lines = ["Pushes and new images are not deployed until you resume", "A running build is stopped"]
        return Effect(f"Pause following for {name}?", lines, stack_path(name))
    lines = ["The newest commit or image is deployed, unless it was deployed or rolled back before"]
    return Effect(f"Resume following for {name}?", lines, stack_path(name))


CHANGES: Mapping[str, Change] = {
    "release": _roll_back_stack,
    "approve": _approve,
    "remove-stack": _remove,
    "pause-source": partial(_set_paused, paused=True),
    "resume-source": partial(_set_paused, paused=False),
}
