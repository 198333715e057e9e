"""`swarmctl stack follow`."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.syntax.fields import assignments, labels
from swarm.specs.syntax.quantities import byte_count, duration
from swarm.v1 import control_pb2 as control
from swarm.v1.sources_pb2 import Source, SourceSpec
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
lazy from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from orchestrator.cli.commands.source.managing import SOURCES, DetachFlag, show_deployment, source_named
from orchestrator.cli.commands.source.settings import CredentialFlags, branch_name, credentials, directory, of_url
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.cli.startup.lazy import takes
from orchestrator.validation.sources import DEFAULT_INTERVAL, check_source_spec, is_ssh
from orchestrator.wording.sources import place_of

_Many = list[str] | None  # typer cannot read a `type` statement


@dataclass
class FollowFlags(CredentialFlags, NewFlags):
    branch: Annotated[
        str, typer.Option("--branch", "-b", metavar="NAME", help="Branch or tag (default: the default branch)")
    ] = ""
    path: Annotated[str, typer.Option("--path", metavar="DIR", help="Use only this directory of the repository")] = ""
    compose_file: Annotated[
        _Many, typer.Option("--compose-file", "-c", metavar="FILE", help="Compose or Kubernetes file, below --path")
    ] = None
    profile: Annotated[
        _Many, typer.Option("--profile", metavar="NAME", help="Include the services of this profile; * for all")
    ] = None
    env: Annotated[_Many, typer.Option("--env", "-e", metavar="KEY=VALUE", help="Variable for the files")] = None
    prune: Annotated[
        bool, typer.Option("--prune", help="Remove objects that the files no longer name, except volumes")
    ] = False
    rehearse: Annotated[bool, typer.Option("--rehearse", help="Try each commit on a clone of the stack first")] = False
    interval: Annotated[str, typer.Option("--interval", metavar="DURATION", help="Time between two polls")] = "1m"
    build_memory: Annotated[
        str,
        typer.Option(
            "--build-memory", metavar="SIZE", help="Memory of a build step (default: the team's limit, or 4g)"
        ),
    ] = ""
    allow: Annotated[
        _Many,
        typer.Option("--allow", metavar="SETTING[=VALUE]", help="Permit a setting of hosts, if the stack has no team"),
    ] = None
    detach: DetachFlag = False


@takes(FollowFlags)
def follow(
    context: typer.Context,
    url: Annotated[
        str, typer.Argument(metavar="URL", help="https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH")
    ],
    name: Annotated[
        str, typer.Argument(metavar="[STACK]", help="Name of the stack (default: the repository's)", show_default=False)
    ] = "",
    *,
    options: FollowFlags,
) -> None:
    """Deploy a stack from a Git repository, now and after each push.

    If you run it again, repeat all options but the credentials. `swarmctl source update` changes single ones.
    """
    spec, managers = _spec(url, options), session(context).control()
    spec.name = name or re.split("[/:]", spec.url.rstrip("/"))[-1].removesuffix(".git").lower()

    def replace(stored: SourceSpec) -> None:
        kept = SourceSpec(
            generation=stored.generation + 1,
            paused=stored.paused,
            labels=stored.labels,
            username=stored.username,
            known_hosts=stored.known_hosts,
            ca_pem=stored.ca_pem,
            images=stored.images if stored.HasField("images") else None,
        )
        stored.CopyFrom(kept)
        stored.MergeFrom(spec)

    found, public_key = source_named(managers, spec.name), ""
    if _was_mistyped(found, spec):  # a new source, so that the stored credentials reach no other server
        check_source_spec(spec)
        managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind="source", reference=found.id))
        output.note(f"This replaces {found.spec.url}, which was never read, and its credentials.")
        found = Source()
    if lost := shlex.join(_deciding_options(found.spec, spec)):
        raise FailedPrecondition(
            f"stack {spec.name} would be deployed without {lost}; repeat that, "
            f"or change single options with `swarmctl source update {spec.name}`"
        )
    if is_ssh(spec.url) and not (spec.ssh_key or found.spec.url):
        spec.ssh_key, public_key = _new_key(spec.name)
    source = SOURCES.change(managers, found.id, replace) if found.id else SOURCES.new(context, spec.name, options, spec)
    output.line(f"Stack {spec.name} follows {place_of(source)}")
    if found.spec.url and (dropped := shlex.join(_dropped(found.spec, spec))):
        output.alert("Warning", f"these options no longer apply: {dropped}")
        output.note(f"To change only some options, use `swarmctl source update {spec.name}`.")
    if public_key:
        output.line(f"Add this read-only deploy key to the repository:\n{public_key}")
        output.line(f"Then run `swarmctl source sync {spec.name}`, or wait for the next poll.")
    elif source.spec.paused:
        output.note(f"It is paused; `swarmctl source resume {spec.name}` continues.")
    elif not options.detach:
        show_deployment(managers, source)


def _was_mistyped(found: Source, spec: SourceSpec) -> bool:
    is_used = bool(found.status.head) or found.spec.HasField("images")
    return found.spec.url not in ("", spec.url) and not is_used


def _deciding_options(old: SourceSpec, new: SourceSpec) -> Iterator[str]:
    """The options of `old` that `new` leaves out, and that decide what is deployed or protect the stack."""
    for flag in ("branch", "path"):
        if getattr(old, flag) and not getattr(new, flag):
            yield f"--{flag}={getattr(old, flag)}"
    for flag, field in (("compose-file", "files"), ("profile", "profiles")):
        if not getattr(new, field):
            yield from (f"--{flag}={each}" for each in getattr(old, field))
    yield from (f"--env={key}" for key in sorted(old.variables) if key not in new.variables)
    if old.rehearse and not new.rehearse:
        yield "--rehearse"


def _dropped(old: SourceSpec, new: SourceSpec) -> Iterator[str]:
    """The other options of `old` that `new` lacks."""
    if old.build_memory_bytes and not new.build_memory_bytes:
        yield f"--build-memory={old.build_memory_bytes}"
    for flag, field in (("compose-file", "files"), ("profile", "profiles"), ("allow", "allowed")):
        yield from (f"--{flag}={each}" for each in getattr(old, field) if each not in getattr(new, field))
    if old.prune and not new.prune:
        yield "--prune"
    if seconds_of(new.interval) == DEFAULT_INTERVAL and seconds_of(old.interval) not in (0, DEFAULT_INTERVAL):
        yield f"--interval={seconds_of(old.interval):.12g}s"


def _spec(url: str, options: FollowFlags) -> SourceSpec:
    spec = of_url(url)
    if not options.password_stdin:
        spec.ClearField("username")  # it may be a token, and everybody sees the name
    given = SourceSpec(
        labels=labels(options.label or (), "--label"),
        branch=branch_name(options.branch),
        path=directory(options.path),
        files=options.compose_file,
        profiles=options.profile,
        variables=assignments(options.env or (), "--env"),
        prune=options.prune,
        rehearse=options.rehearse,
        interval=duration(options.interval, "--interval"),
        build_memory_bytes=byte_count(options.build_memory or "0", "--build-memory"),
        allowed=options.allow,
    )
    for field in ("branch", "path"):
        if getattr(spec, field) and getattr(given, field) not in ("", getattr(spec, field)):
            raise InvalidArgument(f"the URL and --{field} disagree about the {field}; give only one")
    spec.MergeFrom(given)
    spec.MergeFrom(credentials(options))
    return spec


def _new_key(stack: str) -> tuple[str, str]:
    """The private and the public key, as OpenSSH writes them."""
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    return key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode(), f"{public} swarm-{stack}"
