"""Reports when the garbage collection that an upgrade postponed will begin, and which images, tags and clones it removes."""

import math
from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.rules.feature_levels import CLEANUP_LABEL, cleanup_begins_at, delays_cleanup
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.images.garbage import garbage_beyond_limits
from orchestrator.core.queries.clones import node_short_of_disk
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.findings.finding import NOTE, finding

MAX_NAMED = 5  # images, tags or clones in one list


def delayed_cleanup_findings(snapshot: Snapshot) -> Iterator[Finding]:
    if snapshot.cluster is None or not delays_cleanup(snapshot.cluster):
        return
    begins_at = cleanup_begins_at(snapshot.cluster)
    when = (
        f"at {show_time(begins_at, '')}"
        if math.isfinite(begins_at)
        else f"once the label {CLEANUP_LABEL} is set to a valid time"
    )
    garbage = garbage_beyond_limits(snapshot, begins_at)
    images = [each.name for image in garbage.images for each in image.names[-1:]]
    clones = [each.spec.name for each in snapshot.table(kinds.STACK) if node_short_of_disk(snapshot, each)]
    going = {
        "old images": images,
        "old tags": garbage.names,
        "clones on nearly full disks, with their data": sorted(clones),
    }
    listed = "; ".join(f"{what} ({some_of(names, MAX_NAMED)})" for what, names in going.items() if names)
    problem = (
        f"Automatic clean-up begins {when}. If nothing changes, the managers then remove {listed or 'nothing'}. "
        "Each host also starts to delete unused images and logs of exited tasks that exceed its limits"
    )
    advice = (
        f"to keep an image, run `{swarmctl('image tag IMAGE NAME')}` on a host that has it; "
        "to keep a clone, free disk space on its nodes. "
        f"To choose another time: `{swarmctl('swarm update --label-add {}=TIME', CLEANUP_LABEL)}`. "
        f"To begin now: {swarmctl('swarm update --label-rm {}', CLEANUP_LABEL)}"
    )
    yield finding("swarm", "", "cleanup-waits", problem, advice, severity=NOTE)
