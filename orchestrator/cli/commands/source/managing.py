"""`swarmctl source ls | show | logs | sync | pause | resume | webhook | inspect | rm`."""

import base64
import hashlib
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated

import typer
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, NotFound, SwarmError, kind_named
from swarm.basics.names import some_of
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.specs.https.console import ENABLE, WEBHOOKS_PATH
from swarm.v1 import control_pb2 as control
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.pretty import field_line
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.images.publishing import cluster_of
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.client import lab_ports
from orchestrator.stacks.states import OPEN_STAGES, approval_advice, is_waiting
from orchestrator.wording import words
from orchestrator.wording.requests import request_lines
from orchestrator.wording.sources import has_problem, image_lines, newest_of, outcome_of, place_of, state_of

POLL_PERIOD = 0.5  # seconds
IMAGES_TIMEOUT = 60.0  # seconds
_UNFINISHED = (
    SourceDeployment.QUEUED, SourceDeployment.BUILDING, SourceDeployment.RELEASING, SourceDeployment.INTERRUPTED,
    SourceDeployment.REHEARSING,
)  # fmt: skip

Followed = Annotated[
    str, typer.Argument(metavar="STACK", help="Name of the stack", autocompletion=completion.names_of("source"))
]
DetachFlag = Annotated[bool, typer.Option("--detach", "-d", help="Do not wait for the deployment")]

SOURCES = ObjectCommands(
    "source",
    {
        "STATE": lambda source: Cell(state_of(source), "red" if has_problem(source) else ""),
        "COMMIT": lambda source: newest_of(source).commit[:7],
        "REPOSITORY": place_of,
    },
)
ls, inspect, rm = SOURCES.ls(), SOURCES.inspect(), SOURCES.rm()


def source_named(managers: Managers, stack: str) -> Source:
    """The stack's source, or an empty one."""
    with suppress(NotFound):
        found: Source = SOURCES.get(managers, stack)
        if found.spec.name == stack:  # not the beginning of an id
            return found
    return Source()


def show(context: typer.Context, name: Followed) -> None:
    """Show what a stack follows, its last commits, and what other commands have changed since."""
    managers = session(context).control()
    source: Source = SOURCES.get(managers, name)
    stack = _stack_of(managers, source)
    newest, drift = newest_of(source), list(stack.source_drift or stack.drift)
    fields = (
        ("Follows", place_of(source)),
        ("State", state_of(source)),
        ("Error", source.status.error or ("" if newest.waiting_request else newest.error)),
        ("Retry", f"in {words.about(max(0, -output.since(newest.retry_at)))}" if newest.HasField("retry_at") else ""),
        *(("Image", line) for line in image_lines(source)),
        ("Head", source.status.head),
        *(("Host key", each) for each in _fingerprints(source.status.known_hosts)),
        ("Drift", some_of(drift) if drift else "none"),
    )
    for heading, text in fields:
        if text:
            output.line(field_line(heading, text))
    for line in _open_requests(stack):
        output.line(line)
    for each in source.status.deployments:
        release, age = f"release {each.release}" if each.release else "", words.ago(output.since(each.started_at))
        output.line(
            f"{each.commit[:7]}  {outcome_of(each):11}  {release:11}  {age:18}  {words.shorten(each.subject, 25)}"
        )


def _stack_of(managers: Managers, source: Source) -> control.GetStackResponse:
    return managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=source.spec.name))


def _open_requests(stack: control.GetStackResponse) -> Iterator[str]:
    for request in stack.requests:
        if request.stage in OPEN_STAGES:
            yield from request_lines(stack.stack.spec.name, request)


def _fingerprints(known_hosts: str) -> Iterator[str]:
    """The fingerprints of the host keys, as `ssh-keygen -l` shows them."""
    for line in known_hosts.splitlines():
        with suppress(ValueError):
            _, kind, key, *_ = line.split()
            digest = hashlib.sha256(base64.b64decode(key, validate=True)).digest()
            yield f"{kind} SHA256:{base64.b64encode(digest).decode().rstrip('=')}"


def logs(context: typer.Context, name: Followed) -> None:
    """Show the output of the last deployment, with its builds."""
    managers = session(context).control()
    _print_log(source := SOURCES.get(managers, name), 0)
    for line in _open_requests(_stack_of(managers, source)):
        output.note(line)


def sync(context: typer.Context, name: Followed, detach: DetachFlag = False) -> None:
    """Deploy the newest commit, and poll the followed images now.

    This undoes manual changes of what the files state, and repeats a failed build, but nothing that was rolled back.
    """

    def again(spec: SourceSpec) -> None:
        if spec.paused:
            raise FailedPrecondition(f'source "{spec.name}" is paused; continue with `swarmctl source resume {name}`')
        spec.generation += 1
        if spec.HasField("images"):
            spec.images.generation += 1

    managers = session(context).control()
    source = SOURCES.change(managers, name, again)
    if source.spec.url and not detach:
        show_deployment(managers, source)
    if source.spec.HasField("images") and not detach:
        show_images(managers, source)


def pause(context: typer.Context, name: Followed) -> None:
    """Deploy no further commits or images. A running build is stopped; a rehearsal or release continues."""
    SOURCES.change(session(context).control(), name, lambda spec: setattr(spec, "paused", True))
    output.line(name)


def resume(context: typer.Context, name: Followed) -> None:
    """Deploy new commits and images again, beginning with the newest."""
    SOURCES.change(session(context).control(), name, lambda spec: setattr(spec, "paused", False))
    output.line(name)


def webhook(context: typer.Context, name: Followed) -> None:
    """Print a new URL with which the Git server triggers a poll. The previous one stops working."""
    managers, token = session(context).control(), secrets.token_urlsafe()
    if not (domain := cluster_of(managers).spec.console.domain):
        raise FailedPrecondition(f"the console receives webhooks, and it is off; an administrator can run {ENABLE}")
    if not SOURCES.get(managers, name).spec.url:
        raise FailedPrecondition(f"webhooks are for repositories; to poll images, run `swarmctl source sync {name}`")
    digest = hashlib.sha256(token.encode()).digest()
    source = SOURCES.change(managers, name, lambda spec: setattr(spec, "webhook_hash", digest))
    output.line(f"https://{lab_ports.with_port(domain)}{WEBHOOKS_PATH}{source.spec.name}/{token}")


def show_deployment(managers: Managers, source: Source) -> None:  # noqa: C901
    """Prints the deployment of the spec's generation until it has an outcome. Raises SwarmError unless it has served."""
    name, generation, shown, printed = source.spec.name, source.spec.generation, "", 0
    if RESTORED_LABEL in cluster_of(managers).spec.labels:
        raise FailedPrecondition("this restored swarm deploys nothing before `swarmctl swarm resume`")
    stages: list[str] = []
    while True:
        source = SOURCES.get(managers, source.id)
        newest = newest_of(source)
        if source.spec.paused:
            raise FailedPrecondition(f'source "{name}" was paused; continue with `swarmctl source resume {name}`')
        if source.status.generation >= generation and source.status.error:
            raise FailedPrecondition(f"{source.spec.url} cannot be read: {source.status.error}\nPolling continues.")
        if newest.id and newest.generation >= generation:
            if newest.id != shown and newest.state in _UNFINISHED:
                output.line(f"Deploying commit {newest.commit[:7]}: {newest.subject}")
                shown, printed = newest.id, 0
            if newest.id == shown:
                source.status.log = source.status.log.removesuffix(f"Error: {newest.error}\n")  # it follows below
                printed = _print_log(source, printed)
            if newest.state not in _UNFINISHED:
                break
            if newest.state == SourceDeployment.REHEARSING:
                before, stages = stages, list(_open_requests(_stack_of(managers, source)))
                if stages and stages != before:
                    output.note("\n".join(stages))
        time.sleep(POLL_PERIOD)
    if newest.state != SourceDeployment.SERVED:
        error = _kind_of_failure(managers, source)
        advice = f"\n  {approval_advice(name, newest.waiting_request)}" if newest.waiting_request else ""
        raise error(f"commit {newest.commit[:7]} is not served ({outcome_of(newest)}): {newest.error}{advice}")
    output.line(f"Commit {newest.commit[:7]} is served by release {newest.release}")


def _kind_of_failure(managers: Managers, source: Source) -> type[SwarmError]:
    """The type of error, and so the exit code, for a failed deployment.

    As `stack deploy`, the command exits with code 7 if the release fails. The reason of a waiting request has its own."""
    newest = newest_of(source)
    for held in _stack_of(managers, source).rehearsals if newest.waiting_request else ():
        if held.id == newest.rehearsal_id and is_waiting(held):
            return kind_named(held.error_kind)
    return DeadlineExceeded if newest.release or newest.rehearsal_id else FailedPrecondition


def show_images(managers: Managers, source: Source) -> None:
    """Prints what the poll of the spec's generation finds."""
    name, generation, deadline = source.spec.name, source.spec.images.generation, time.monotonic() + IMAGES_TIMEOUT
    if RESTORED_LABEL in cluster_of(managers).spec.labels:
        output.note("This restored swarm polls nothing before `swarmctl swarm resume`.")
        return
    while source.status.images_generation < generation:
        if source.spec.paused:
            output.note(f"It is paused; `swarmctl source resume {name}` continues.")
            return
        if time.monotonic() > deadline:
            output.note(f"The poll waits for a release of the stack; `swarmctl source show {name}` will show it.")
            return
        time.sleep(POLL_PERIOD)
        source = SOURCES.get(managers, source.id)
    for line in image_lines(source):
        output.line(line)


def _print_log(source: Source, printed: int) -> int:
    """Prints the whole lines after the first `printed` bytes. Returns the new count."""
    log, skipped = source.status.log.encode(), source.status.log_skipped
    whole = log[: log.rfind(b"\n") + 1]
    for line in whole[max(printed - skipped, 0) :].decode(errors="ignore").splitlines():
        output.line(line)
    sys.stdout.flush()  # a CI job shows the build while it runs
    return max(printed, skipped + len(whole))
