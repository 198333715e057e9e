"""Changes of whole stacks."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.stacks_pb2 import StackRequest
from swarm.v1.types_pb2 import Service

from orchestrator.client.objects import RESOLVE_TIMEOUT, change_object, get_object
from orchestrator.client.stacks.current import of_stack, read_current
from orchestrator.client.stacks.removal import begin_removal, check_unshared, finish_removal, forget_releases
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.console.changes.plan import ConsoleChange, Form, Plan, Report, Subject
from orchestrator.console.paths import number_in, stack_path
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import Remove, removals
from orchestrator.wording import words
from orchestrator.wording.releases import images_of, planned_steps

if TYPE_CHECKING:
    from orchestrator.client.session import Session

MAX_NAMED = 20


class Stored(NamedTuple):
    name: str
    history: control.GetStackResponse
    steps: Sequence[Remove]  # of its removal


def _read(session: Session, name: str) -> Subject[Stored]:
    managers = session.control()
    history = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    steps = removals(Stack(name), read_current(managers, of_stack(name)))
    last = history.releases[0] if history.releases else None
    newest = max(
        (step.stored.meta.created_index for step in steps), default=0
    )  # a new stack has the same numbers again
    facts = {
        "Last release": f"{last.number} by {last.actor.user or 'the swarm'}" if last else "",
        "Objects": f"{len(steps)}, the newest from change #{newest}" if steps else "",
        "Last command": _last_command(step.stored for step in steps if step.kind == "service"),
        "Waiting requests": ", ".join(str(each.number) for each in _waiting(history)),
    }
    return Subject("stack", name, Stored(name, history, steps), facts, stack_path(name))


def _last_command(services: Iterable[Service]) -> str:
    """Describes the last command that changed one of the services.

    The edits of releases do not count, so a release that is under way can be rolled back."""
    commands = [(edit.index, edit.user, each.spec.name) for each in services for edit in each.edits if not edit.release]
    if not commands:
        return ""
    index, user, name = max(commands)
    return f"#{index} for {name} by {user or 'the swarm'}"


def _waiting(history: control.GetStackResponse) -> list[StackRequest]:
    return [each for each in history.requests if each.stage == StackRequest.STAGE_WAITING]


def _roll_back(session: Session, stack: Stored, form: Form) -> Plan:
    name, history, number = stack.name, stack.history, number_in(form, "number")
    target = next((release for release in history.releases if release.number == number), None)
    if target is None:
        raise NotFound(f'stack "{name}" has no release {number}; choose one on the page of the stack')

    def roll_back(*, dry_run: bool = False) -> control.ReleaseProgress:
        # Before the real rollback, the user has confirmed the dry run's warning about a one-way release.
        request = control.RollBackStackRequest(name=name, number=number, dry_run=dry_run, crosses_one_way=True)
        return session.control().call(lambda stub: stub.RollBackStack, request, timeout=RESOLVE_TIMEOUT)

    tried = roll_back(dry_run=True)
    steps = planned_steps(tried.release) if tried.is_new else []
    lines = [
        f"Images: {images_of(target) or 'none'}",
        *(steps or ["Its services, configs and secrets stay as they are"]),
        "No job runs again and no volume changes, so migrations stay applied",
    ]
    return Plan(f"Roll back {name} to release {number}?", lines, roll_back, warnings=tried.release.warnings)


def _approve(session: Session, stack: Stored, form: Form) -> Plan:
    request = control.ApproveStackRequest(name=stack.name, number=number_in(form, "number"))
    lines = [f"You accept this: {each.detail}" for each in _waiting(stack.history) if each.number == request.number]
    if not lines:
        raise FailedPrecondition(f"request {request.number} waits for no approval; look at the stack again")
    return Plan(
        f"Approve request {request.number} of {stack.name}?",
        lines,
        lambda: session.control().call(lambda stub: stub.ApproveStack, request, timeout=RESOLVE_TIMEOUT),
    )


def _remove(session: Session, stack: Stored, _: Form) -> Plan:
    """Plans the removal of a stack, as `stack rm` does it.

    If the tasks take longer to stop than the browser waits, this still finishes."""
    name, is_clone, said = stack.name, stack.history.stack.HasField("copy"), list[str]()
    named: dict[str, list[str]] = {}
    for step in stack.steps:
        named.setdefault(step.kind, []).append(step.stored.spec.name)
    if not named:
        raise NotFound(f"nothing found in stack: {name}")
    lines = [f"Removes {words.plural(len(names), kind)}: {some_of(names, MAX_NAMED)}" for kind, names in named.items()]
    lines.append("Its releases are lost, so no rollback can undo this")
    lines.append("It is a clone, so its volumes and images go too" if is_clone else "Its volumes stay")
    if stack.history.source.id:
        lines.append("Following its repository or images ends")
    target = RemoteTarget(session.control(), said.extend)
    check_unshared(target, [name])

    def remove() -> Report:
        forget_releases(target, [name])
        if is_clone:  # the leader does the rest
            return Report(f"Stack {name} is being removed", [], "stacks")
        finish_removal(target, Stack(name), begin_removal(target, Stack(name), said.append), said.append)
        return Report(f"Stack {name} was removed", said, "stacks")

    return Plan(f"Remove the stack {name}?", lines, remove, is_final=True)


def _read_source(session: Session, name: str) -> Subject[Source]:
    source = get_object(session.control(), "source", name)
    facts = {"Following": "paused" if source.spec.paused else "on"}
    return Subject("stack", source.spec.name, source, facts, stack_path(source.spec.name))


def _set_paused(session: Session, source: Source, _: Form, *, paused: bool) -> Plan:
    def change(spec: SourceSpec) -> None:
        spec.paused = paused

    write = partial(change_object, session.control(), "source", source.id, change, version=source.meta.version)
    if paused:
        lines = ["Pushes and new images are not deployed until you resume", "A running build is stopped"]
        return Plan(f"Pause following for {source.spec.name}?", lines, write)
    lines = ["The newest commit or image is deployed, unless it was deployed or rolled back before"]
    return Plan(f"Resume following for {source.spec.name}?", lines, write)


CHANGES: Mapping[str, ConsoleChange[Any]] = {
    "release": ConsoleChange(_read, _roll_back),
    "approve": ConsoleChange(_read, _approve),
    "remove-stack": ConsoleChange(_read, _remove),
    "pause-source": ConsoleChange(_read_source, partial(_set_paused, paused=True)),
    "resume-source": ConsoleChange(_read_source, partial(_set_paused, paused=False)),
}
