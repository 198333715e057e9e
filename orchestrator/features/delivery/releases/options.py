"""The options of a deployment, rollback or rehearsal (a trial on a clone of the stack), such as its user and pruning."""

from collections.abc import Sequence
from dataclasses import dataclass

from swarm.v1.audit_pb2 import Actor
from swarm.v1.stacks_pb2 import (
    PRUNING_UNSPECIFIED,
    Author,
    Pruning,
    Rehearsal,
    Release,
    ReleaseLogin,
    ReleasePolicy,
    StackRequest,
)


@dataclass(frozen=True, kw_only=True)
class ReleaseOptions:
    """Says who asks for a deployment, rollback or rehearsal, and how it should run. Each field goes into its `Release`."""

    actor: Actor | None = None  # None for a scheduled rehearsal
    team: str = ""  # the release acts with this team's rights; empty if the caller is in no team
    request: int = 0  # the number of its request
    commit: str = ""
    logins: Sequence[ReleaseLogin] = ()
    pruning: Pruning.ValueType = PRUNING_UNSPECIFIED
    policy: ReleasePolicy | None = None  # `x-release`; None keeps the stack's current policy
    rehearsal: Rehearsal | None = None
    restores: int = 0  # for a rollback, the number of the release to return to
    one_way: bool = False  # earlier releases fail on its migrated data
    keeps_edits_since: int = 0  # manual changes after this index of the Raft log are not overwritten
    uncounted: Sequence[str] = ()  # services whose files state no number of replicas
    steps: Sequence[str] = ()  # the first lines of its report
    warnings: Sequence[str] = ()

    @property
    def user(self) -> str:
        return self.actor.user if self.actor else ""

    def author(self, trigger: StackRequest.Trigger.ValueType) -> Author:
        return Author(team=self.team, is_push=trigger == StackRequest.TRIGGER_PUSH)

    def new_release(self) -> Release:
        """Makes a `Release` with these options. It has no number and no contents yet."""
        return Release(**vars(self))
