"""Chooses the backups that the retention policy keeps, so that an intact backup outlasts undetected damage. Pure.

A backup is *verified* once all parts of its repository were read after it, and found intact. It stays until a newer one
is verified. The next in line is the *candidate*: the newest backup from before the current pass over all parts. It
stays too. A backup becomes the candidate only right after it was made, because later the retention policy may be removing it.
"""

from copy import deepcopy

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.specs.storage.backups import read_back_of
from swarm.v1.types_pb2 import BackupStatus, ReadBack

from orchestrator.core.volumes.backups.read_back import PARTS, is_verification_due, store_verification_progress


def record_backup_for_verification(status: BackupStatus, interval: float, now: float) -> None:
    """Records that a backup was just made. It becomes the next one to verify, unless another is being verified.

    `interval` is 0 if verification is off. No backup is then exempt from the retention policy."""
    progress = deepcopy(read_back_of(status, status.stored_in))
    has_begun = progress.intact_parts or is_verification_due(
        progress, interval, now
    )  # a part that is due may be under way
    if not interval:
        _drop_candidate_and_reset_count(progress)
        progress.ClearField("verified_at")
    elif not (progress.HasField("candidate_at") and has_begun):
        progress.candidate_at.CopyFrom(Timestamp(seconds=status.contents_at.seconds))
    store_verification_progress(status, progress)


def record_part_result_for_candidate(progress: ReadBack, before: ReadBack) -> None:
    """Updates the candidate backup after one of the repository's `PARTS` portions has been checked for damage.

    The caller has set `progress.damage` already. Damage drops the candidate, and resets the count of intact portions. When all
    are intact, the candidate is verified. `before` is the progress when this check began."""
    if progress.damage:
        _drop_candidate_and_reset_count(progress)
    elif progress.HasField("candidate_at") and progress.candidate_at == before.candidate_at:
        progress.intact_parts += 1
        if progress.intact_parts >= PARTS:
            progress.verified_at.CopyFrom(progress.candidate_at)
            _drop_candidate_and_reset_count(progress)


def _drop_candidate_and_reset_count(progress: ReadBack) -> None:
    progress.ClearField("candidate_at")
    progress.intact_parts = 0
