"""Stores the release policy (`x-release`) of a stack, which says whether and how its releases are rehearsed on a clone.
Pure.

A policy is stored together with its release, because the policy's check commands may exist only in the new images.
"""

from dataclasses import replace

from swarm.basics.clock import timestamp
from swarm.basics.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.history import changes_to_save_stack, merge_into_commits
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.stacks.model import Stack


def deploy_with_policy(
    snapshot: Snapshot, stack: Stack, options: ReleaseOptions, now: float, ids: IdSource
) -> SubmittedRelease:
    """Begins a release like `beginning.deploy`, and gives the stack `options.policy` if that is set."""
    stored = stored_stack_or_empty(snapshot, stack.name)
    new, steps = copy_of(stored), list(options.steps)
    if options.policy is not None and options.policy != stored.policy:
        new.policy.CopyFrom(options.policy)
        if cron := new.policy.prove_backups:
            schedule_backup_test(
                new, stacks.ScheduledRehearsal(cron=cron, spec=rehearsal_spec(new.policy)), options.team, now
            )
        elif stored.policy.prove_backups:
            new.ClearField("scheduled")
        steps.append(f"{'Setting' if new.policy.ByteSize() else 'Removing'} the release policy")
    changes = changes_to_save_stack(snapshot, stack.name, new, ids)
    options = replace(options, policy=None, steps=steps)
    made = beginning.deploy(snapshot.with_changes(changes), stack, options, now, ids=ids)
    return made._replace(commits=merge_into_commits(changes, made.commits))


def rehearsal_spec(policy: stacks.ReleasePolicy, flags: stacks.RehearsalSpec | None = None) -> stacks.RehearsalSpec:
    """Builds the spec of a rehearsal from the command-line `flags`.

    If the flags name no checks, or no allowed outgoing connections (`egress`), the policy supplies them."""
    spec = stacks.RehearsalSpec()
    spec.MergeFrom(flags or stacks.RehearsalSpec())
    if not (spec.check_service or spec.checks):
        spec.checks.extend(policy.checks)
    if not spec.egress:
        spec.egress.extend(policy.egress)
    return spec


def schedule_backup_test(stack: stacks.Stack, asked: stacks.ScheduledRehearsal, team: str, now: float) -> None:
    """Sets the schedule of the rehearsal that tests whether the stack's backups can be restored.

    That rehearsal runs with the rights of the deployer's `team`."""
    since = stack.scheduled.since if stack.scheduled.cron == asked.cron else timestamp(now)
    stack.scheduled.CopyFrom(stacks.ScheduledRehearsal(cron=asked.cron, spec=asked.spec, since=since, team=team))
