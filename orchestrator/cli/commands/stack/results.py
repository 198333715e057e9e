"""The result of `stack deploy --format json`.

It copies single fields of a release, because others hold specs and checks, which may have passwords.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass
from typing import Any

import typer
from swarm.basics.errors import OutcomeUnknown
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.cli.commands.stack.submitting import DeploymentAttempt
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.stacks.states import has_outcome, has_served
from orchestrator.wording import words


@dataclass
class DeploymentResult:
    """What a deployment has last seen of its own work. Later releases of other users do not change it."""

    rehearsal: stacks.Release | None = None
    release: stacks.Release | None = None
    rollback: stacks.Release | None = None  # the last one that followed `release`
    without_release: str = "unchanged"  # the outcome if it succeeds without a rehearsal or a release

    def observe(self, release: stacks.Release) -> None:
        """Takes a state of the deployment's rehearsal, of its release, or of a rollback of that."""
        if release.HasField("rehearsal"):
            self.rehearsal = release
        elif self.release is None or self.release.number == release.number:
            self.release = release
        else:
            self.rollback = release

    def document(self, stack: str, error: BaseException | None) -> dict[str, Any]:
        """The JSON. `error` has ended the command."""
        release, rollback = self.release or stacks.Release(), self.rollback or stacks.Release()
        return {
            "stack": stack or None,
            "outcome": self._outcome(error),
            "error": None if error is None else _sentence(error),
            "release": release.number or None,
            "request": release.request or (self.rehearsal or release).request or None,
            "rehearsal": (self.rehearsal or stacks.Release()).number or None,
            "failed_service": release.failed_service or None,
            "rolled_back_to": rollback.restores if has_served(rollback) else None,
            "changes": list(release.changes),
            "images": [as_json(image) for image in release.images],
        }

    def _outcome(self, error: BaseException | None) -> str:
        if self.release is not None:
            return _state(self.release)
        if (rehearsal := self.rehearsal) is not None:
            return (
                "rehearsed" if has_served(rehearsal) else _state(rehearsal) if has_outcome(rehearsal) else "rehearsing"
            )
        if error is None:
            return self.without_release
        return "unknown" if isinstance(error, OutcomeUnknown | KeyboardInterrupt) else "failed"


@contextmanager
def printing_json(result: DeploymentResult, attempt: DeploymentAttempt) -> Iterator[None]:
    """Sends the block's output to stderr, and then prints the result, also after an error."""
    try:
        with redirect_stdout(sys.stderr):
            yield
    except BaseException as error:
        output.print_json(result.document(attempt.stack, error))
        raise
    output.print_json(result.document(attempt.stack, None))


def _state(release: stacks.Release) -> str:
    return words.enum_word(stacks.ReleaseState.DESCRIPTOR, release.state)


def _sentence(error: BaseException) -> str:
    """An exit follows an error that was printed already, and has that as its cause."""
    reason = (error.__cause__ or error) if isinstance(error, typer.Exit) else error
    return str(reason) or "interrupted"
