"""`swarmctl source update`."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.syntax.fields import assignments
from swarm.specs.syntax.quantities import byte_count, duration
from swarm.v1.sources_pb2 import SourceSpec

from orchestrator.cli.commands.source.managing import SOURCES, DetachFlag, Followed, show_deployment
from orchestrator.cli.commands.source.settings import CredentialFlags, branch_name, credentials, directory
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.cli.objects.generic import ChangeFlags, change_labels
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording.sources import place_of

_Many = list[str] | None  # typer cannot read a `type` statement


@dataclass
class _DeploymentFlags:
    branch: Annotated[str | None, typer.Option("--branch", "-b", metavar="NAME", help="Branch or tag")] = None
    path: Annotated[str | None, typer.Option("--path", metavar="DIR", help="Use only this directory")] = None
    compose_file: Annotated[_Many, typer.Option("--compose-file", "-c", metavar="FILE", help="Replace the files")] = (
        None
    )
    profile: Annotated[_Many, typer.Option("--profile", metavar="NAME", help="Replace the profiles")] = None
    env_add: Annotated[_Many, typer.Option("--env-add", metavar="KEY=VALUE", help="Set a variable")] = None
    env_rm: Annotated[_Many, typer.Option("--env-rm", metavar="KEY", help="Remove a variable")] = None
    allow_add: Annotated[
        _Many, typer.Option("--allow-add", "--allow", metavar="SETTING", help="Permit a setting of hosts")
    ] = None
    allow_rm: Annotated[_Many, typer.Option("--allow-rm", metavar="SETTING", help="Forbid it again")] = None
    prune: Annotated[bool | None, typer.Option("--prune/--no-prune", help="Remove what the files no longer name")] = (
        None
    )
    rehearse: Annotated[
        bool | None, typer.Option("--rehearse/--no-rehearse", help="Rehearse, even without `x-release`")
    ] = None
    build_memory: Annotated[
        str | None, typer.Option("--build-memory", metavar="SIZE", help="Memory of a build step")
    ] = None


@dataclass
class UpdateFlags(ChangeFlags, CredentialFlags, _DeploymentFlags):
    interval: Annotated[str | None, typer.Option("--interval", metavar="DURATION", help="Time between two polls")] = (
        None
    )
    detach: DetachFlag = False


@takes(UpdateFlags)
def update(context: typer.Context, name: Followed, *, options: UpdateFlags) -> None:
    """Change some options of `stack follow`, and keep the others.

    It deploys again, unless only credentials, labels or the interval change.
    """
    managers, given, deploys = session(context).control(), credentials(options), False

    def change(spec: SourceSpec) -> None:
        nonlocal deploys
        if not spec.url:
            raise FailedPrecondition(f'stack "{spec.name}" follows no repository; begin with `swarmctl stack follow`')
        before = spec.SerializeToString(deterministic=True)
        _change_deployment(spec, options)
        if deploys := spec.SerializeToString(deterministic=True) != before:
            spec.generation += 1
        if options.interval is not None:
            spec.interval.CopyFrom(duration(options.interval, "--interval"))
        change_labels(spec, options)
        spec.MergeFrom(given)

    source = SOURCES.change(managers, name, change)
    output.line(f"Stack {source.spec.name} follows {place_of(source)}")
    if source.spec.paused:
        output.note(f"It is paused; `swarmctl source resume {name}` continues.")
    elif deploys and not options.detach:
        show_deployment(managers, source)
    elif given.ByteSize():
        output.note(f"`swarmctl source show {name}` says whether the next poll succeeds.")


def _change_deployment(spec: SourceSpec, options: _DeploymentFlags) -> None:
    """Applies the flags about deployments to a source's spec. An empty value restores the default."""
    if options.branch is not None:
        spec.branch = branch_name(options.branch)
    if options.path is not None:
        spec.path = directory(options.path)
    if options.compose_file:
        spec.files[:] = filter(None, options.compose_file)
    if options.profile:
        spec.profiles[:] = filter(None, options.profile)
    if options.prune is not None:
        spec.prune = options.prune
    if options.rehearse is not None:
        spec.rehearse = options.rehearse
    if options.build_memory is not None:
        spec.build_memory_bytes = byte_count(options.build_memory or "0", "--build-memory")
    for key in _removed("--env-rm", options.env_rm, spec.variables):
        del spec.variables[key]
    spec.variables.update(assignments(options.env_add or (), "--env-add"))
    forbidden = _removed("--allow-rm", options.allow_rm, spec.allowed)
    kept = [each for each in spec.allowed if each not in forbidden]
    spec.allowed[:] = dict.fromkeys([*kept, *(options.allow_add or ())])


def _removed(flag: str, named: _Many, current: Collection[str]) -> set[str]:
    for each in named or ():
        if each not in current:
            raise InvalidArgument(f"{flag} {each!r} is not set; the source has {', '.join(sorted(current)) or 'none'}")
    return set(named or ())
