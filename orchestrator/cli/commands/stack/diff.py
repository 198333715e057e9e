"""`swarmctl stack diff`: prints the plan that `deploy` would execute."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any

import typer
from swarm.basics.errors import PermissionDenied
from swarm.basics.names import CLONE_LABEL
from swarm.basics.packing import unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.cli.commands.stack.clones import as_planned, stored_stack, tag_builds
from orchestrator.cli.commands.stack.comparison import POLICY, Change, Comparison
from orchestrator.cli.commands.stack.files import FileFlags, ProjectName, read_stack
from orchestrator.cli.commands.stack.images import replica_refusals
from orchestrator.cli.commands.stack.manual_changes import undone_changes
from orchestrator.cli.commands.stack.releases import note_drift
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.stacks.current import check_with_managers, read_current
from orchestrator.stacks.checks import left_over, line_refusals, policy_refusals
from orchestrator.stacks.hooks import drop_phases, keep_order
from orchestrator.stacks.model import KINDS, CurrentObjects, Kind, Stack
from orchestrator.stacks.plan import Create, Remove, StackPlan, Step, Update, plan, removals
from orchestrator.stacks.replicas import keep_replicas
from orchestrator.wording.spec_diff import changed_fields, differences

# `inspect --pretty` shows only a part of these fields, under these titles.
_SHOWN_IN_PART = {"task.networks": "Networks", "task.pre_start": "Pre-start step"}
_POLICY_KEYS = {"egress": "allow-egress", "prove_backups": "prove-backups"}


@dataclass
class DiffFlags(FileFlags):
    prune: Annotated[bool, typer.Option("--prune", help="Show what `deploy --prune` would change")] = False
    format: Annotated[str, typer.Option("--format", metavar="text|json", help="Output format")] = "text"
    exit_code: Annotated[
        bool, typer.Option("--exit-code", help="Exit with 1 if something differs, or was not compared")
    ] = False

    def __post_init__(self) -> None:
        output.check_format(self.format, ("text", "json"))


@takes(DiffFlags)
def diff(context: typer.Context, name: ProjectName = "", *, options: DiffFlags) -> None:
    """Show what `deploy` would change, and change nothing.

    It builds no image, and does not look whether a tag has moved.
    """
    stack = read_stack(context, options, name, compares=True)
    managers = session(context).control()
    current = read_current(managers)
    show_warnings(drop_phases(stack, current))
    kept = keep_replicas(stack, current)
    stack = as_planned(managers, stack, current)
    if any(CLONE_LABEL in spec.labels for spec in stack.services):
        tag_builds(stack, current)
    keep_order(stack, current)
    checked = _checked(managers, stack, plan(stack, current, prune=options.prune))
    unseen = [] if checked else [spec.name for spec in stack.secrets if spec.name in current.by_name("secret")]
    checked = checked or control.CheckStackResponse()
    current = replace(current, same_content=set(_same_content(managers, stack, current, checked)))
    planned = plan(stack, current, prune=options.prune)
    show_warnings([*planned.warnings, *undone_changes(managers, stack, planned, current)])
    names = {network.id: network.spec.name for network in current.networks}
    has_policy = stack.policy is not None or options.prune or not left_over(stack, current)
    stored = stored_stack(managers, stack.name) if has_policy else None
    takes_policy = stored is not None and not (stored.HasField("copy") or stored.HasField("expires_at"))
    refusals = [*(planned.refusals or checked.problems), *(policy_refusals(stack, current) if takes_policy else ())]
    refusals += line_refusals(stack.joined_commands)
    with suppress(PermissionDenied):  # viewers may not ask
        refusals += [each for each in replica_refusals(managers, stack, current) if each not in refusals]
    steps = [*planned.changes, *([] if options.prune else removals(stack, current))]
    steps.sort(key=lambda step: KINDS.index(step.kind))
    changes = [change for step in steps for change in _changes(step, names, prune=options.prune)]
    if stored is not None and takes_policy:
        changes += _policy_changes(stored, stack.policy or stacks.ReleasePolicy())
    found = Comparison(stack.name, list(map(str, refusals)), changes, [each.image for each in stack.builds], unseen)
    _print(found, options.format)
    for note in kept:
        output.note(note)
    note_drift(managers, stack.name)
    if options.exit_code and not found.is_same:
        raise typer.Exit(1)


def _print(found: Comparison, form: str) -> None:
    if form == "json":
        output.print_json(found.document())
        return
    for line in found.lines():
        output.finished_line(line)


def _policy_changes(stored: stacks.Stack, new: stacks.ReleasePolicy) -> Iterator[Change]:
    """The change of the release policy, if there is one. It has no values, because a check may have a password."""
    if new != stored.policy:
        fields = [_POLICY_KEYS.get(field, field) for field in changed_fields(stored.policy, new)]
        yield Change("update" if new.ByteSize() else "remove", POLICY, fields=fields)


def _checked(managers: Managers, stack: Stack, planned: StackPlan) -> control.CheckStackResponse | None:
    """The managers' check of the stack. None if the user may not ask for it."""
    with suppress(PermissionDenied):
        return check_with_managers(managers, stack, planned)
    return None


def _same_content(
    managers: Managers, stack: Stack, current: CurrentObjects, checked: control.CheckStackResponse
) -> Iterator[tuple[Kind, str]]:
    """Yields the secrets and configs whose content is unchanged.

    Only the managers can compare secrets. Configs are compared here, so that this also works for viewers."""
    yield from (("secret", spec.name) for spec in stack.secrets if f"secret {spec.name}" not in checked.changed)
    configs = current.by_name("config")
    for spec in stack.configs:
        if spec.name in configs:
            request = control.GetRequest(kind="config", reference=configs[spec.name].id)
            config: Any = unpacked(managers.call(lambda stub: stub.GetObject, request).object)
            if config.spec.data == spec.data:
                yield "config", spec.name


def _changes(step: Step, names: Mapping[str, str], *, prune: bool) -> Iterator[Change]:
    """The change that one step of the plan makes, if it makes one. `names` has those of networks, by id."""
    match step:
        case Create():
            yield Change("create", step.kind, step.spec.name)
        case Update(new_version=True):
            yield Change("update", step.kind, step.spec.name, has_new_content=True)
        case Update():
            found = differences(step.stored.spec, step.result, names) if step.kind == "service" else ()
            settings = [each for each in found if each.before or each.after or each.changed]
            titles = {each.title.rpartition(": ")[2] for each in settings}
            fields = [
                field
                for field in changed_fields(step.stored.spec, step.result)
                if not settings or (field in _SHOWN_IN_PART and _SHOWN_IN_PART[field] not in titles)
            ]
            yield Change("update", step.kind, step.spec.name, settings, fields)
        case Remove() if not (step.kind == "service" and step.stored.removing):
            yield Change("remove" if prune else "left-over", step.kind, step.stored.spec.name)
