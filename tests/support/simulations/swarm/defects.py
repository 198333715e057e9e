"""Faults that the product once had, put back one at a time. A simulation that missed them would prove nothing."""

from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest import mock

from swarm.v1.stacks_pb2 import StackRequest

from orchestrator.api.stacks import image_updates
from orchestrator.cli.commands.stack import deploy
from orchestrator.core.controllers.disruption import DisruptionBudget
from orchestrator.core.objects import in_use
from orchestrator.core.queries.requests import open_rehearsals
from orchestrator.features.delivery.releases import crashes
from orchestrator.features.delivery.releases.history import ReleaseHistory
from orchestrator.features.delivery.requests import approval, deploying, rollbacks, states
from tests.support.simulations.swarm import rules


@dataclass(frozen=True)
class Defect:
    rule: str  # that notices it
    first_seed: int  # one that found it when this was written; the search begins there
    patches: list[tuple[object, str, object]]

    @contextmanager
    def put_back(self):
        with ExitStack() as stack:
            for owner, name, replacement in self.patches:
                stack.enter_context(mock.patch.object(owner, name, replacement))
            yield


def _returning(result):
    return lambda *arguments, **options: result


def _follows_only_without_open_rehearsals(snapshot, source, may_follow=image_updates._may_follow):
    return may_follow(snapshot, source) and not open_rehearsals(snapshot, source.spec.name)


def _follows_any_failure(ledger, history, *_):
    """Whether the last change has failed without a release of its own, whoever asked for it."""
    changes = [each for each in ledger.requests if each.trigger != each.TRIGGER_ROLLBACK]
    return any(each.stage in rollbacks._FAILURES and each.release != history.last.number for each in changes[-1:])


def _still_has_revisions(snapshot, release):
    for entry in release.services:
        if (service := snapshot.services.get(entry.id)) and service.revision_id == entry.revision_id:
            yield entry, service


_NEVER, _NOTHING = _returning(False), _returning([])
_ENDLESS = {StackRequest.CAUSE_NO_VERDICT: states.RULES[StackRequest.CAUSE_NO_VERDICT]._replace(attempts=1000)}

DEFECTS = {
    "dead-host-blocks-rollback": Defect(rules.GOES_OUT, 52, [(DisruptionBudget, "_has_other_serving_slot", _NEVER)]),
    "any-failure-disarms-rollback": Defect(
        rules.GOES_OUT, 10, [(rollbacks, "_follows_own_failed_deployment", _follows_any_failure)]
    ),
    "earlier-release-is-blamed": Defect(
        rules.UNDOES_EXACTLY,
        48,
        [
            (crashes, "_has_later_release_before_crash", _NEVER),
            (crashes, "_services_still_on_release", _still_has_revisions),
        ],
    ),
    "one-way-is-forgotten": Defect(
        rules.WAY_BACK, 12, [(ReleaseHistory, "find_one_way_release_since", _returning(None))]
    ),
    "secret-of-update-is-removed": Defect(rules.WAY_BACK, 15, [(in_use, "_has_unfinished_update", _NEVER)]),
    "older-request-undoes-repair": Defect(
        rules.NOTHING_OLDER,
        10,
        [(module, "services_changed_since_request", _NOTHING) for module in (approval, deploying)],
    ),
    "manual-change-is-not-named": Defect(rules.NOTHING_OLDER, 3, [(deploy, "undone_changes", _NOTHING)]),
    "unstated-replicas-are-reset": Defect(
        rules.NOTHING_OLDER, 43, [(module, "keep_replicas", _NOTHING) for module in (deploy, deploying, approval)]
    ),
    "rehearsals-never-end": Defect(rules.BUDGET, 12, [(states, "RULES", states.RULES | _ENDLESS)]),
    "approval-stops-image-polls": Defect(
        rules.BUDGET, 12, [(image_updates, "_may_follow", _follows_only_without_open_rehearsals)]
    ),
}
