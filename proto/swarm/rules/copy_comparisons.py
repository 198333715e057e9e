"""Reads what a node reports about the comparisons of its copy, and words it for `status` and the command line. Pure.

Nodes write all of it. So paths appear only as quotations, and a report can name only volumes that were set aside."""

from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import is_superseded_volume
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import quotation
from swarm.v1.types_pb2 import CopyComparison, Node

OVERDUE = 7 * 86400.0  # seconds
MAX_PATH = 200  # characters that are shown
MAX_KEPT = 5  # volumes with differing files that a node keeps for one volume


def is_overdue(comparison: CopyComparison, now: float) -> bool:
    """Whether the last comparison is too long ago. False until the first one begins. `now` is the wall-clock time."""
    since = seconds_of(comparison.finished_at) or seconds_of(comparison.began_at)
    return 0 < since < now - OVERDUE


def kept_volumes(volume: str, node: Node) -> list[str]:
    """The node's volumes with its copy's versions of differing files, the oldest first."""
    names = {used.name for used in node.description.used_volumes if used.differing_files}
    return sorted(name for name in names if is_superseded_volume(name) and name.rpartition(".")[0] == volume)


def last_compared(comparison: CopyComparison) -> str:
    """Completes a sentence that begins with a copy."""
    at = seconds_of(comparison.finished_at)
    text = (
        f"was last compared with the volume at {show_time(at, '')}"
        if at
        else "was never compared with the whole volume"
    )
    return f"{text}, and is known to differ in {file_count(comparison.differing)}" if comparison.differing else text


def differing_files(comparison: CopyComparison) -> str:
    """Describes the files that differ now, or else those that were last found: `3 files, such as “base/1”`."""
    count = file_count(comparison.differing or comparison.found)
    return f"{count}, such as {shown_path(comparison.example)}" if comparison.example else count


def where_kept(comparison: CopyComparison, kept: Sequence[str]) -> str:
    """Continues a sentence about the differing files of the node's copy. It may be empty."""
    text = f"; that node keeps the copy's versions in {', '.join(kept[:MAX_KEPT])}" if kept else ""
    if comparison.not_set_aside:
        text += f"; the limit for kept versions left out {file_count(comparison.not_set_aside)}"
    return text


def file_count(count: int) -> str:
    return "1 file" if count == 1 else f"{count} files"


def shown_path(path: str) -> str:
    return quotation(f"{path[:MAX_PATH]}…" if len(path) > MAX_PATH else path)
