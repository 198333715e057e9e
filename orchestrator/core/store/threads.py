"""Keeps long scans of a large snapshot off the event loop, which also carries heartbeats, relays and the API."""

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from itertools import accumulate

from google.protobuf.message import Message
from swarm.rpc.large import cpu_threads, is_large, may_have_template, off_loop
from swarm.v1.stacks_pb2 import ReleaseFile

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot

LARGE = 1000  # objects; a scan of fewer takes some milliseconds at most
LARGE_SERVICES = 32 << 10  # bytes together; a forecast for these may take a tenth of a second
_READERS = cpu_threads("reader")


async def run_scan_in_thread_if_large[T](
    snapshot: Snapshot, scan: Callable[[Snapshot], T], *, about: Message | None = None
) -> T:
    """Returns `scan(snapshot)`. The scan runs on another thread if the snapshot or the message `about` is large."""
    if not (is_large(about) or _is_snapshot_large(snapshot)):
        return scan(snapshot)
    return await off_loop(partial(scan, snapshot), _READERS)


async def run_lookup_in_thread_if_large[T](snapshot: Snapshot, show: Callable[[Snapshot], T]) -> T:
    """Returns `show(snapshot)`, where `show` reads a single object.

    It runs on another thread only if there are many tasks or nodes. Otherwise the read is faster than a switch of threads.
    """
    return (
        show(snapshot)
        if len(snapshot.tasks) + len(snapshot.nodes) < LARGE
        else await run_scan_in_thread_if_large(snapshot, show)
    )


def _is_snapshot_large(snapshot: Snapshot) -> bool:
    return (
        snapshot.object_count() >= LARGE
        or _are_services_large(snapshot.services)
        or _may_have_templates(snapshot.table(kinds.RELEASE_FILE))
    )


@lru_cache(maxsize=1)  # a table never changes, and to measure a message is to serialize it
def _are_services_large(services: Iterable[Message]) -> bool:
    return any(total >= LARGE_SERVICES for total in accumulate(each.ByteSize() for each in services))


@lru_cache(maxsize=1)
def _may_have_templates(files: Iterable[ReleaseFile]) -> bool:
    """Whether any file that is stored with a release (a numbered state of a stack) may contain a template.

    Deployments and rollbacks check these files. Their requests have only the files' ids, so even a small request may
    need much work."""
    return any(may_have_template(file.data) for file in files)
