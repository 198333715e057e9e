"""Warns if a new image will find the files that the old one has put into an anonymous volume. Pure."""

from collections.abc import Iterator

from swarm.basics.names import FRESH_LABEL
from swarm.v1.types_pb2 import Service

from orchestrator.core.store import Snapshot
from orchestrator.core.volumes import anonymous


def old_image_files_warnings(snapshot: Snapshot, new: Service) -> Iterator[str]:
    """Warns of each anonymous volume in which the new image will find the old image's files.

    `snapshot` is from before the update. A database gets no warning, because it is meant to continue with its files."""
    paths = set[str]()
    for key, _ in snapshot.tasks.slots(new.id) if anonymous.has_anonymous_data(snapshot, new) else ():
        for each in anonymous.anonymous_volumes_pinning_slot(snapshot, new, key):
            is_new_image = each.holder.service_id == new.id and anonymous.has_other_image(
                snapshot, each.holder, new.spec
            )
            if each.volume.was_filled and is_new_image and not anonymous.is_database_task(new, each.holder):
                paths.add(each.volume.target)
    for path in sorted(paths):
        yield (
            f'service "{new.spec.name}" keeps its anonymous volume at {path}, because a task has written data there. '
            "The volume also has files from an earlier image, so the service may keep serving those old files.\n"
            f"  To get the new image's files, copy your data to a named volume, and mount that below {path}. "
            f"Then add the label {FRESH_LABEL}=true, which deletes the anonymous volume."
        )
