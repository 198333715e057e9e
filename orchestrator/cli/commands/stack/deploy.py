"""`swarmctl stack deploy`: its flags, and the order of its steps."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, FailedPrecondition
from swarm.basics.names import CLONE_LABEL, DATABASE_LABEL
from swarm.specs.storage.writers import has_writable_mount
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import DeployStackRequest, ReleaseProgress

from orchestrator.cli.commands.stack.clones import CloneFlags, as_planned, clone_request, follow_rehearsal, tag_builds
from orchestrator.cli.commands.stack.empty_volumes import confirm_empty_volumes
from orchestrator.cli.commands.stack.files import FileFlags, ProjectName, read_stack
from orchestrator.cli.commands.stack.following import Deadline, Follower
from orchestrator.cli.commands.stack.images import (
    Built,
    build_images,
    check_images,
    check_pinning,
    note_build,
    require_built,
)
from orchestrator.cli.commands.stack.manual_changes import undone_changes
from orchestrator.cli.commands.stack.results import DeploymentResult, printing_json
from orchestrator.cli.commands.stack.submitting import (
    WITHOUT_REGISTRY,
    DeploymentAttempt,
    failure_of,
    recording_failure,
    submit,
    takes_release,
)
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.forecasts import note_forecast
from orchestrator.cli.formatting.routes import note_routes
from orchestrator.cli.images.credentials import service_login
from orchestrator.cli.images.lookups import retry_lookups
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.progress import wait as progress
from orchestrator.cli.progress.flags import AcceptsEmpty, WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.progress.turns import Turns
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import retry_conflicts
from orchestrator.client.stacks.current import check_with_managers, read_current, read_swarm
from orchestrator.client.stacks.removal import begin_removal, finish_removal
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.stacks.checks import left_over, left_over_warnings, line_refusals, replaced_secrets
from orchestrator.stacks.execution import NOTHING_DEPLOYED, execute, leave_timeout, refuse
from orchestrator.stacks.hooks import drop_phases
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import StackPlan, plan
from orchestrator.stacks.replicas import keep_replicas

_ABOUT_ROLES = (
    "Databases get more careful updates, with a snapshot of their volumes. "
    f"The label {DATABASE_LABEL}=true or false says whether a service is one."
)


@dataclass
class DeployFlags(CloneFlags, FileFlags, WaitFlags):
    prune: Annotated[
        bool, typer.Option("--prune", help="Remove objects that the files no longer name, except volumes")
    ] = False
    no_build: Annotated[bool, typer.Option("--no-build", help="Use images that were built before")] = False
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image",
            metavar="always|changed|never",
            help="When to resolve tags in the registry: always, if the image name changed, or never",
        ),
    ] = "always"
    with_registry_auth: Annotated[
        bool,
        typer.Option("--with-registry-auth", help="Nodes pull the images with your registry credentials"),
    ] = False
    yes: AcceptsEmpty = False
    format: Annotated[
        str, typer.Option("--format", metavar="text|json", help="Output format; with json, progress goes to stderr")
    ] = "text"

    def __post_init__(self) -> None:
        output.check_format(self.format, ("text", "json"))
        if self.resolve_image not in ("always", "changed", "never"):
            raise typer.BadParameter(
                f"{self.resolve_image!r} is not always, changed or never", param_hint="'--resolve-image'"
            )


@takes(DeployFlags)
def deploy(context: typer.Context, name: ProjectName = "", *, options: DeployFlags) -> None:
    """Create a stack, or change what differs from its Compose files.

    A service starts when those that it depends on run and are healthy.
    """
    attempt, result = DeploymentAttempt(name), DeploymentResult()
    with (
        printing_json(result, attempt) if options.format == "json" else nullcontext(),
        recording_failure(context, attempt, is_request=not options.rehearse_only),
    ):
        wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
        stack = read_stack(
            context, options, name, builds=not options.no_build, on_name=partial(setattr, attempt, "stack")
        )
        deploy_stack(context, stack, options, attempt, result, needs_registry=not context.find_root().obj.unattended)


def deploy_stack(
    context: typer.Context,
    stack: Stack,
    options: DeployFlags,
    attempt: DeploymentAttempt | None = None,
    result: DeploymentResult | None = None,
    *,
    needs_registry: bool = False,
    is_generated: bool = False,
) -> None:
    """Deploys a stack whose files have been read. `needs_registry` is as in `DeployStackRequest`.

    `is_generated` says that swarmctl wrote the files, so the user gets no advice about their labels."""
    attempt, result = attempt or DeploymentAttempt(), result or DeploymentResult()
    attempt.failure = "it was refused"
    asked, made = clone_request(options, stack), session(context)
    managers = made.control()
    current, cluster = read_swarm(managers)
    show_warnings(drop_phases(stack, current))
    kept = keep_replicas(stack, current)
    stack = as_planned(managers, stack, current, asked.copy)
    is_clone = any(CLONE_LABEL in spec.labels for spec in stack.services)
    is_temporary = is_clone or asked.HasField("expires")
    if is_temporary:
        tag_builds(stack, current, builds=not options.no_build)
    first = plan(stack, current, prune=options.prune)
    refuse(first.refusals, NOTHING_DEPLOYED)
    is_release, builds = takes_release(stack, current), stack.builds and not options.no_build
    _check_request(asked, is_release=is_release)
    if options.no_build:
        require_built(managers, stack, current, cluster, resolves=options.resolve_image == "always")
    # The managers check a release anyway, but nobody wants to wait for a build first.
    if builds or not is_release or stack.has_manifests:
        _check_first(managers, stack, first, current, builds=bool(builds))
    show_warnings(warnings := _warnings(managers, stack, first, current, options))
    agreed = confirm_empty_volumes(managers, stack, first, current) if _asks(context, options) else ()
    attempt.failure = "a build failed"
    built = build_images(made, stack, cluster, quiet=options.quiet) if builds else {}
    attempt.failure = "it was refused"
    if builds:  # other users may have changed the stack meanwhile
        current = read_current(managers)
        kept = kept if is_clone else keep_replicas(stack, current)
        planned = _plan_again(managers, stack, current, options, shown=warnings)
        agreed = confirm_empty_volumes(managers, stack, planned, current, agreed) if _asks(context, options) else ()
    if not is_clone:  # a user may also scale just after this
        asked.uncounted.extend(sorted(stack.uncounted))
    _complete(
        asked,
        built,
        leaves_data=options.yes or bool(agreed),
        is_whole=options.prune or not left_over(stack, current),
        is_temporary=is_temporary,
    )
    resolving = {spec.name: note_build(spec, built, options.resolve_image) for spec in stack.services}
    logins = _logins(managers, stack) if options.with_registry_auth else {}
    asked.needs_registry = needs_registry
    unresolved = check_images(managers, stack, resolving, current, no_build=options.no_build)

    show_notes = partial(
        _show_notes, stack, [*first.notes, *kept], current, quiet=options.quiet, is_generated=is_generated
    )
    if is_release:
        begun = submit(managers, stack, resolving, logins, _pruning(options), options=asked)
        attempt.failure = failure_of(begun)
        is_new = _follow(managers, begun, options, show_notes, result)
        if is_new and not (options.quiet or options.detach or is_temporary):
            note_forecast(made.overview(), stack.name)
    else:
        target = RemoteTarget(managers, show_warnings, resolving, logins, leave_timeout(stack, current), needs_registry)
        retry_lookups(partial(check_pinning, target, stack, current, unresolved), WITHOUT_REGISTRY)
        attempt.failure = ""
        _deploy_from_here(target, stack, options, show_notes, result)


def _check_request(asked: DeployStackRequest, *, is_release: bool) -> None:
    refuse(line_refusals(asked.joined_commands), NOTHING_DEPLOYED)
    if asked.ByteSize() and not is_release:
        raise FailedPrecondition("the managers cannot clone, rehearse or expire this stack; split it")


def _asks(context: typer.Context, options: DeployFlags) -> bool:
    """Whether an empty volume needs the user's consent. A push waits for approval instead."""
    return not (options.yes or context.find_root().obj.unattended)


def _follow(
    managers: Managers,
    begun: ReleaseProgress,
    options: DeployFlags,
    show_notes: Callable[..., None],
    result: DeploymentResult,
) -> bool:
    """Waits for the rehearsal and the release. Returns whether there is a new release."""
    released = follow_rehearsal(managers, begun, options, result.observe)
    if released is None:
        return False
    follower = Follower(managers, released, options, result.observe if released.is_new else lambda _: None)
    follower.until_written()
    show_notes(follower.roles())
    follower.until_finished()
    return released.is_new


def _logins(managers: Managers, stack: Stack) -> dict[str, types.LoginSpec | None]:
    return {spec.name: service_login(managers, spec.task.container.image) for spec in stack.services}


def _warnings(
    managers: Managers, stack: Stack, planned: StackPlan, current: CurrentObjects, options: DeployFlags
) -> list[str]:
    found = [*planned.warnings, *([] if options.prune else left_over_warnings(stack, current))]
    if not options.rehearse_only:
        resolves = options.resolve_image == "always" or bool(stack.builds and not options.no_build)
        found += undone_changes(managers, stack, planned, current, resolves=resolves)
    return found


def _plan_again(
    managers: Managers, stack: Stack, current: CurrentObjects, options: DeployFlags, *, shown: list[str]
) -> StackPlan:
    """Refuses and warns about what has changed since the first plan."""
    planned = plan(stack, current, prune=options.prune)
    refuse(planned.refusals, NOTHING_DEPLOYED)
    show_warnings([each for each in _warnings(managers, stack, planned, current, options) if each not in shown])
    return planned


def _complete(
    asked: DeployStackRequest, built: Mapping[str, Built], *, leaves_data: bool, is_whole: bool, is_temporary: bool
) -> None:
    asked.recipes.update({each.digest: each.recipe for each in built.values() if each.digest and each.recipe})
    asked.built.extend(built if is_temporary else ())
    asked.leaves_data = leaves_data
    if is_whole:  # files with a part of the stack do not remove its policy
        asked.policy.SetInParent()


def _check_first(
    managers: Managers, stack: Stack, planned: StackPlan, current: CurrentObjects, *, builds: bool
) -> None:
    names = [name for build in stack.builds for name in (build.image, *build.tags)] if builds else []
    checked = check_with_managers(managers, stack, planned, names)
    refuse(map(FailedPrecondition, checked.problems), NOTHING_DEPLOYED)
    show_warnings(list(replaced_secrets(stack, current, checked.changed)))


def _show_notes(
    stack: Stack,
    notes: list[str],
    current: CurrentObjects,
    roles: Iterable[tuple[str, str]] = (),
    *,
    quiet: bool,
    is_generated: bool,
) -> None:
    """Prints the roles of services, the notes, and the services' new routes."""
    for note in (*([] if is_generated else _describe_new_roles(stack, current, roles)), *notes):
        output.long_note(note)
    if not quiet:
        for spec in stack.services:
            note_routes(spec, current.by_name("service").get(spec.name, types.Service()).spec)


def _describe_new_roles(stack: Stack, current: CurrentObjects, roles: Iterable[tuple[str, str]]) -> list[str]:
    """Says of each service that gets its first writable mount whether it is a database, and how to declare that."""
    writers = {name for name, service in current.by_name("service").items() if has_writable_mount(service.spec)}
    news = {name: f"{name} is {role}" for name, role in roles if name not in writers}
    labelled = {spec.name for spec in stack.services if DATABASE_LABEL in (*spec.labels, *spec.task.container.labels)}
    return [*news.values(), *([_ABOUT_ROLES] if news.keys() - labelled else [])]


def _pruning(options: DeployFlags) -> stacks.Pruning.ValueType:
    if not options.prune:
        return stacks.PRUNING_UNSPECIFIED
    return stacks.PRUNING_WHEN_WRITTEN if options.detach else stacks.PRUNING_WHEN_SERVED


def _deploy_from_here(
    target: RemoteTarget, stack: Stack, options: DeployFlags, show_notes: Callable[[], None], result: DeploymentResult
) -> None:
    result.without_release = "updating" if options.detach else "served"
    managers = target.managers

    def attempt() -> None:
        # Builds and registries take minutes, and others may deploy meanwhile. So plan again, and after each conflict.
        current = plan(stack, read_current(managers), prune=options.prune)
        refuse(current.refusals)
        for line in execute(target, current.steps):
            output.line(line)

    retry_lookups(partial(retry_conflicts, attempt, AlreadyExists), WITHOUT_REGISTRY)
    show_notes()
    deadline, turns = Deadline(options), Turns(target.services)

    def wait(name: str) -> None:
        progress.wait_for_own(
            managers, target.services[name], quiet=options.quiet, timeout=deadline.left(f"service {name}"), turns=turns
        )

    if not options.detach:
        for_each(turns, wait)
    if options.prune:
        pruning = RemoteTarget(managers, show_warnings)
        finish_removal(pruning, stack, begin_removal(pruning, stack, output.line), output.line)
