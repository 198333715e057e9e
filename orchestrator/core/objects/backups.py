"""Checks backup plans against the swarm's secrets, and handles requests for backups outside the schedule.

A *backup plan* has the backup settings of a volume or of the swarm itself: the target, the schedule, and the secret with
the credentials.
"""

from itertools import chain
from shlex import quote

from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, PermissionDenied
from swarm.identity.authorization import Action, ActionTarget, allowed
from swarm.identity.peers import Peer
from swarm.specs.storage.backups import WRONG_PASSWORD, check_encoding, check_plan, credentials
from swarm.text.decoding import is_text
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.backups.schedule import (
    Subject,
    backup_repository,
    objects_with_backup_target,
    why_backup_cannot_start,
)
from orchestrator.core.volumes.primary_nodes import is_primary_lost


def check_backup_secret(snapshot: Snapshot, plan: types.BackupPlan) -> None:
    """Raises NotFound or InvalidArgument unless the plan's secret has the credentials that its backup target needs."""
    if plan.target:
        secret = backup_repository(snapshot, plan).secret
        credentials(plan, secret)
        if not (
            is_text(secret) or _object_whose_backups_use(snapshot, plan.secret)
        ):  # a secret that is in use keeps its password
            check_encoding(plan.secret, secret)


def _object_whose_backups_use(snapshot: Snapshot, secret: str) -> Subject | None:
    """The first object whose backups need the secret: a volume, a volume pattern, or the swarm itself. None if there is none.

    A pattern, a name with `*` that gives its settings to all matching volumes, is returned as a `Volume`."""
    patterns = (types.Volume(spec=each.spec) for each in snapshot.table(kinds.VOLUME_PATTERN))
    return next(
        (each for each in chain(patterns, objects_with_backup_target(snapshot)) if each.spec.backups.secret == secret),
        None,
    )


def check_swarm_backup_plan(snapshot: Snapshot, old: types.ClusterSpec, new: types.ClusterSpec, peer: Peer) -> None:
    """Checks a change of the backup plan for the swarm's own state.

    These backups contain the CA's key, so this raises PermissionDenied unless the caller may export that key. Raises NotFound
    if the plan's secret does not exist, and InvalidArgument if the plan or the secret's content is invalid."""
    if new.HasField("backups") and new.backups != old.backups:
        if not allowed(peer, Action.EXPORT_CA_KEY, ActionTarget("cluster", old)):
            raise PermissionDenied(
                "backups: the swarm's backups contain the key of the swarm's CA, so their settings can be changed only on a "
                "manager's host; run the command there"
            )
        check_plan(new.backups)
        check_backup_secret(snapshot, new.backups)


def check_secret_unused_by_backups(snapshot: Snapshot, secret: types.Secret) -> None:
    """Raises InUse if backups need the secret."""
    if subject := _object_whose_backups_use(snapshot, secret.spec.name):
        command = f"{_command_to_update_plan(subject)} --backup-to none"
        raise InUse(f'secret "{secret.spec.name}" is used by backups; turn them off first: {command}')


def check_secret_still_opens_backups(snapshot: Snapshot, old: types.FileSpec, new: types.FileSpec) -> None:
    """Refuses a secret's new content if it would lock the swarm out of its backups.

    Raises FailedPrecondition if the password of existing backups would change, and InvalidArgument if the new content is
    malformed or lacks credentials that the backups need."""
    if _object_whose_backups_use(snapshot, old.name) and is_text(old.data):
        check_encoding(old.name, new.data)
    for subject in objects_with_backup_target(snapshot):
        plan, status = subject.spec.backups, subject.backup
        if plan.secret != old.name or new.data == old.data:
            continue
        after = credentials(plan, new.data).passwords
        try:
            before = credentials(plan, old.data).passwords
        except InvalidArgument:
            continue  # the new content repairs the secret
        if set(before) - set(after) and status.HasField("contents_at") and WRONG_PASSWORD not in status.problem:
            quotes = (
                "Any quotes, spaces and comment in the RESTIC_PASSWORD line must also stay unchanged. "
                if len(before) > 1
                else ""
            )
            raise FailedPrecondition(
                f'secret "{old.name}" cannot change: another RESTIC_PASSWORD cannot open the backups in {plan.target}. '
                f"{quotes}To change the password, run `restic key add` on each repository, create another secret, and then: "
                f"{_command_to_update_plan(subject)} --backup-secret SECRET"
            )


def _command_to_update_plan(subject: Subject) -> str:
    return (
        f"swarmctl volume update {quote(subject.spec.name)}"
        if isinstance(subject, types.Volume)
        else "swarmctl swarm update"
    )


def find_volume_with_backup_plan(snapshot: Snapshot, name: str) -> types.Volume:
    """The volume of this name. Raises FailedPrecondition if it does not exist or has no backup target."""
    volume = snapshot.table(kinds.VOLUME).by_name(name)
    if volume is None or not volume.spec.backups.target:
        raise FailedPrecondition(
            f'volume "{name}" has no backup target; set one: swarmctl volume '
            f"{'create' if volume is None else 'update'} --backup-to TARGET --backup-secret SECRET {name}"
        )
    return volume


def request_backup(snapshot: Snapshot, name: str) -> list[Change]:
    """The change that asks for a backup of the volume now.

    Raises FailedPrecondition if the volume has no backup target, or if a backup cannot start at present."""
    changed = copy_of(find_volume_with_backup_plan(snapshot, name))
    if is_on_standby(snapshot.cluster) or is_primary_lost(snapshot, changed) or changed.home.conflict:
        raise FailedPrecondition(f'volume "{name}" cannot be backed up: {why_backup_cannot_start(snapshot, changed)}')
    changed.backup.requested += 1
    return [Update(changed)]


def record_restore_from_backup(snapshot: Snapshot, name: str, rewind: types.Rewind) -> list[Change]:
    """The change that records that the volume was restored from a backup.

    Raises FailedPrecondition if the volume has no backup target."""
    changed = copy_of(find_volume_with_backup_plan(snapshot, name))
    changed.rewind.CopyFrom(rewind)
    if node := snapshot.nodes.get(changed.home.node_id):  # the restore shows that this node has the repository
        changed.backup.node_id, changed.backup.node_name = node.id, node_name(node)
    return [Update(changed)]
