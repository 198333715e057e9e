"""The flags of `stack deploy` for clones, previews and rehearsals, and the report of a rehearsal."""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated

import typer
from swarm.basics.errors import (
    AlreadyExists,
    DeadlineExceeded,
    InvalidArgument,
    NotFound,
    SwarmError,
    Unavailable,
    kind_named,
)
from swarm.basics.names import CLONE_LABEL
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import parse_image_reference
from swarm.specs.scheduling.schedules import next_firing
from swarm.specs.syntax import quantities
from swarm.specs.syntax.checks import in_field
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.cli.commands.stack.following import Deadline
from orchestrator.cli.commands.stack.submitting import record_failure
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.progress import last_lines
from orchestrator.cli.progress import wait as progress
from orchestrator.cli.progress.flags import WaitFlags, show_warnings
from orchestrator.client.failover import Outage
from orchestrator.stacks.compose import commands
from orchestrator.stacks.isolation import isolated
from orchestrator.stacks.model import CurrentObjects, Stack, short_name
from orchestrator.stacks.states import approval_advice, has_outcome, has_served, is_waiting


def _option(name: str, help_: str, metavar: str | None = None) -> object:
    return typer.Option(name, metavar=metavar, help=help_)


@dataclass
class CloneFlags:
    data_from: Annotated[
        str | None, _option("--data-from", "Make an isolated clone, with the data of this stack", "STACK")
    ] = None
    expires: Annotated[
        str | None, _option("--expires", "Remove the stack and its volumes after this time, such as 3d", "DURATION")
    ] = None
    rehearse: Annotated[bool, _option("--rehearse", "First try the release and its rollback on a clone")] = False
    no_rehearse: Annotated[bool, _option("--no-rehearse", "Skip the rehearsal that x-release asks for")] = False
    rehearse_only: Annotated[bool, _option("--rehearse-only", "Rehearse, and release nothing")] = False
    rehearse_check: Annotated[
        str | None, _option("--rehearse-check", "A command that must succeed on the clone", "SERVICE=COMMAND")
    ] = None
    rehearse_schedule: Annotated[
        str | None, _option("--rehearse-schedule", "Try the newest backups at these times (UTC)", "CRON|none")
    ] = None
    one_way: Annotated[bool, _option("--one-way", "Release even if the rehearsed rollback fails")] = False
    from_backups: Annotated[bool, _option("--from-backups", "Fill the clone from the newest backups")] = False
    allow_egress: Annotated[
        list[str] | None, _option("--allow-egress", "Let the clone connect there", "SUBNET[:PORT]|all")
    ] = None


def clone_request(flags: CloneFlags, stack: Stack) -> control.DeployStackRequest:  # noqa: C901
    """The fields that the flags, `x-release` and `x-clone` set. Prints warnings. Raises InvalidArgument."""
    request = control.DeployStackRequest(
        policy=stack.policy, no_rehearsal=flags.no_rehearse, joined_commands=stack.joined_commands
    )
    rehearses = flags.rehearse or flags.rehearse_only
    if rehearses and flags.no_rehearse:
        raise InvalidArgument("--no-rehearse contradicts --rehearse and --rehearse-only; leave one out")
    if request.policy.rehearse and not flags.no_rehearse and flags.data_from is None:
        rehearses |= any((flags.rehearse_check is not None, flags.one_way, flags.from_backups, flags.allow_egress))
    clones, schedules = flags.data_from is not None, flags.rehearse_schedule not in (None, "none")
    for is_given, flag, has_effect, needed in (
        (flags.rehearse_check is not None, "--rehearse-check", rehearses or schedules, "--rehearse"),
        (flags.one_way, "--one-way", rehearses, "--rehearse"),
        (flags.from_backups, "--from-backups", rehearses or clones or schedules, "--data-from or --rehearse"),
        (flags.allow_egress, "--allow-egress", rehearses or clones or schedules, "--data-from or --rehearse"),
    ):
        if is_given and not has_effect:
            raise InvalidArgument(f"{flag} has no effect alone; add {needed}")
    spec = stacks.RehearsalSpec(
        only=flags.rehearse_only, from_backups=flags.from_backups, egress=flags.allow_egress, one_way=flags.one_way
    )
    if flags.rehearse_check is not None:
        _add_check(request, spec, flags.rehearse_check)
    if flags.data_from is not None:
        request.copy.CopyFrom(
            stacks.StackCopy(source=flags.data_from, from_backups=spec.from_backups, egress=spec.egress)
        )
    if flags.expires is not None:
        request.expires.CopyFrom(quantities.duration(flags.expires, "--expires"))
    if rehearses:
        request.rehearse.CopyFrom(spec)
    if flags.rehearse_schedule == "none":
        request.scheduled.SetInParent()
    elif flags.rehearse_schedule is not None:
        next_firing(flags.rehearse_schedule, "", 0)
        request.scheduled.CopyFrom(stacks.ScheduledRehearsal(cron=flags.rehearse_schedule, spec=spec))
    return request


def _add_check(request: control.DeployStackRequest, spec: stacks.RehearsalSpec, text: str) -> None:
    key, _, command = commands.continued(text).partition("=")
    spec.check_service = short_name(key)
    with in_field("--rehearse-check"):
        spec.check_command.extend(commands.split(command))
    if not (spec.check_service and spec.check_command):
        raise InvalidArgument("--rehearse-check needs a service and a command, as in 'web=./manage.py check'")
    if warning := commands.shell_warning(command):
        show_warnings([f"--rehearse-check: {warning}"])
    if commands.has_lines(command):
        request.joined_commands.append("--rehearse-check")


def as_planned(
    managers: Managers, stack: Stack, current: CurrentObjects, clone: stacks.StackCopy | None = None
) -> Stack:
    """The stack as the managers will deploy it. They isolate a clone themselves; this is for the client's plan."""
    deployed = [each.spec for each in current.services if stack.owns(each.spec)]
    is_asked = clone is not None and bool(clone.source)
    if any(is_asked or CLONE_LABEL in spec.labels for spec in deployed):
        clone = stored_stack(managers, stack.name).copy
        if is_asked and not clone.source:
            raise AlreadyExists(
                f'stack "{stack.name}" has data of its own, and clones are for new stacks; name another'
            )
    if clone is None or not clone.source:
        return stack
    made, warnings = isolated(stack, stack.name, clone, current)
    show_warnings(warnings)
    return made


def stored_stack(managers: Managers, name: str) -> stacks.Stack:
    """The stack as the managers store it, or an empty one."""
    with suppress(NotFound):
        return managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name)).stack
    return stacks.Stack()


def tag_builds(stack: Stack, current: CurrentObjects, *, builds: bool = True) -> None:
    """Gives the images of a preview its name as their tag.

    So it moves no tag of production, and they can go with it.
    If it `builds` nothing, it keeps those that it has built before."""

    def tagged(image: str) -> str:
        tag = parse_image_reference(image).tag
        return f"{image.removesuffix(f':{tag}') if tag else image}:{stack.name}"

    containers = [each for spec in stack.services for each in image_users(spec.task)]
    if not builds:
        own = (service.spec for service in current.services if stack.owns(service.spec))
        deployed = {each.image for spec in own for each in image_users(spec.task)}
        for container in containers:
            if tagged(container.image) in deployed:
                container.image = tagged(container.image)
        return
    names = {name: tagged(name) for build in stack.builds for name in (build.image, *build.tags)}
    for name in [each for each in names if list(names.values()).count(names[each]) > 1]:  # as app:web and app:worker
        names[name] = tagged(re.sub(r":(?=[^/]*$)", "-", name).lower())
    sources = {f"docker-image://{old}": f"docker-image://{new}" for old, new in names.items()}
    stack.builds = [
        replace(
            build,
            image=names[build.image],
            tags=tuple(names[each] for each in build.tags),
            contexts={key: sources.get(value, value) for key, value in build.contexts.items()},
        )
        for build in stack.builds
    ]
    for container in containers:
        container.image = names.get(container.image, container.image)


def follow_rehearsal(
    managers: Managers,
    submitted: control.ReleaseProgress,
    flags: WaitFlags,
    observe: Callable[[stacks.Release], None] = lambda _: None,
) -> control.ReleaseProgress | None:
    """Prints the report. Returns the release to wait for, if there is one. Exits if the rehearsal fails.

    `observe` gets the first and the last state of the rehearsal."""
    begun, name = submitted.release, submitted.release.stack
    if not begun.HasField("rehearsal"):
        return submitted
    observe(begun)
    background = (
        f"Rehearsal {begun.number} continues in the background; `swarmctl stack history {name}` shows its outcome."
    )
    if flags.detach and not has_outcome(begun):
        show_warnings(begun.warnings)
        output.line(background)
        return None
    try:
        rehearsal = _watch(managers, begun, Deadline(flags))
    except (KeyboardInterrupt, DeadlineExceeded, Unavailable) as end:
        output.note(background)
        if isinstance(end, SwarmError) and begun.request:  # so `deploy || stack rollback` keeps the good release
            record_failure(managers, name, f"it stopped waiting for request {begun.request}")
        raise
    observe(rehearsal)
    if rehearsal.rehearsal.failed_task_id and not flags.quiet:
        last_lines.of_task(managers, rehearsal.rehearsal.failed_task_id)
    if is_waiting(rehearsal):
        advice = approval_advice(name, rehearsal.request)
        raise kind_named(rehearsal.error_kind)(
            f"request {rehearsal.request} waits for approval: {rehearsal.error}\n  {advice}"
        )
    if not has_served(rehearsal):
        is_superseded = rehearsal.state == stacks.RELEASE_STATE_SUPERSEDED
        kind = kind_named(rehearsal.error_kind) if is_superseded else DeadlineExceeded
        outcome = "was superseded" if is_superseded else "failed"
        raise kind(f"the rehearsal {outcome}: {rehearsal.error}\nIt changed nothing in stack {name}.")
    if not rehearsal.rehearsal.released_as:
        return None
    release = stacks.Release(stack=name, number=rehearsal.rehearsal.released_as, state=stacks.RELEASE_STATE_PENDING)
    return control.ReleaseProgress(release=release, is_new=True)


def _watch(managers: Managers, begun: stacks.Release, deadline: Deadline) -> stacks.Release:
    request = control.WatchReleaseRequest(stack=begun.stack, number=begun.number, rehearsal=True)
    known, outage = stacks.Release(state=stacks.RELEASE_STATE_PENDING), Outage(progress.Timeouts().outage)
    while not has_outcome(known):
        left = deadline.left("the rehearsal")
        try:
            with suppress(DeadlineExceeded):
                for rehearsal in managers.stream(lambda stub: stub.WatchRelease, lambda: request, timeout=left):
                    outage.recovered()
                    show_warnings(rehearsal.warnings[len(known.warnings) :])
                    for line in rehearsal.steps[len(known.steps) :]:
                        output.line(line)
                    known = rehearsal
        except Unavailable as error:
            time.sleep(outage.retry_delay(error))
    return known
