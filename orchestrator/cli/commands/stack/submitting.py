"""Sends a release to the managers, or tells them that there will be none."""

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass

import typer
from swarm.basics.errors import OutcomeUnknown, SwarmError
from swarm.v1 import control_pb2 as control
from swarm.v1.stacks_pb2 import Pruning, ReleaseLogin
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.cli.formatting import output
from orchestrator.cli.images.lookups import retry_lookups
from orchestrator.cli.invocation import Managers, session
from orchestrator.stacks.messages import as_contents, size_problem
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.states import has_served

INLINE_BYTES = 2 << 20  # of secrets and configs in the request; each further one takes a call
SUBMIT_TIMEOUT = 120.0  # seconds; the managers ask registries and nodes
GIT_TIMEOUT = 10.0  # seconds
ABANDON_TIMEOUT = 5.0  # seconds
WITHOUT_REGISTRY = "add `--resolve-image changed` to keep the running versions"


@dataclass
class DeploymentAttempt:
    """How far a deployment has come. The history gets `failure`, because an error may quote the user's variables."""

    stack: str = ""
    failure: str = "its files are invalid"  # empty once the deployment may have changed the stack


@contextmanager
def recording_failure(context: typer.Context, attempt: DeploymentAttempt, *, is_request: bool) -> Iterator[None]:
    """Tells the managers if the deployment in the block fails, so that `deploy || stack rollback` keeps the good release.

    The leader records the failures of pushes itself."""
    try:
        yield
    except OutcomeUnknown:
        raise
    except Exception:
        if is_request and attempt.stack and attempt.failure and not context.find_root().obj.unattended:
            # The user waits for the error, which may be that no manager answers.
            with suppress(SwarmError), closing(session(context).without_retries()) as client:
                record_failure(client.control(), attempt.stack, attempt.failure)
        raise


def failure_of(begun: control.ReleaseProgress) -> str:
    """What to record if the deployment fails after the managers have accepted it. Usually its release does that."""
    has_no_effect = not begun.is_new and has_served(begun.release)
    return "it changed nothing, and a service did not converge" if has_no_effect else ""


def record_failure(managers: Managers, stack: str, reason: str) -> None:
    request = control.AbandonDeploymentRequest(name=stack, reason=reason)
    with suppress(SwarmError):
        managers.call(lambda stub: stub.AbandonDeployment, request, timeout=ABANDON_TIMEOUT)


def takes_release(stack: Stack, current: CurrentObjects) -> bool:
    """Whether the managers can carry out the deployment."""
    if problem := size_problem(stack, current):
        output.note(f"Warning: {problem}")
    return not problem


def submit(
    managers: Managers,
    stack: Stack,
    resolving: Mapping[str, str],
    logins: Mapping[str, LoginSpec | None],
    pruning: Pruning.ValueType,
    *,
    options: control.DeployStackRequest,
) -> control.ReleaseProgress:
    room = INLINE_BYTES

    def stage(data: bytes) -> str:
        nonlocal room
        if len(data) <= room:
            room -= len(data)
            return ""
        staged = control.StageReleaseFileRequest(stack=stack.name, data=data)
        return managers.call(lambda stub: stub.StageReleaseFile, staged, timeout=SUBMIT_TIMEOUT).file_id

    request = control.DeployStackRequest(
        name=stack.name,
        contents=as_contents(stack, stage),
        resolve_image=resolving,
        logins=[ReleaseLogin(service=name, login=login) for name, login in logins.items() if login],
        pruning=pruning,
        commit=git_commit(stack.directory),
    )
    request.MergeFrom(options)
    return retry_lookups(
        lambda: managers.call(lambda stub: stub.DeployStack, request, timeout=SUBMIT_TIMEOUT), WITHOUT_REGISTRY
    )


def git_commit(directory: str) -> str:
    """The directory's commit, as in `Release.commit`. Empty without Git or a repository."""
    command = ["git", "-c", "core.fsmonitor=", "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"]
    try:
        done = subprocess.run(command, cwd=directory, capture_output=True, timeout=GIT_TIMEOUT, check=True)
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.decode().strip()
