"""Fits a node's reports to the limits of the managers. Pure.

Reports enter the Raft log, so their size is limited. A node whose report is refused has no session, and so never learns
what would make the report smaller. So the agent fits each report before it sends it. Managers fit what they get again.

A description consists of a fixed part and of lists, each with its most important entries first. The lists take the room
in rounds, so a long one cannot displace another one altogether. Image reports that do not fit follow in later
descriptions, once the managers have processed the first ones. For other lists, the description gets a problem.
"""

from swarm.basics.names import INCOMPLETE
from swarm.text.advice import swarmctl
from swarm.text.escaping import is_word, visible
from swarm.v1.types_pb2 import HostProblem, NodeDescription, TaskStatus

MAX_DESCRIPTION_BYTES = 64 << 10
MAX_LABEL_BYTES = 60 << 10  # of a node's engine labels, which are never cut
MAX_STATUS_BYTES = 8 << 10  # a normal status has a few hundred
MAX_STATUS_TEXT = 500  # characters that are kept of each text if the status is too large
FREE_SPACE = f"`{swarmctl('system df')}` shows what takes the space, and `{swarmctl('system prune')}` frees some"
SHORTEN = (
    f"remove volumes that you no longer need with `{swarmctl('volume rm --node NODE VOLUME')}`, "
    "or give its swarmd shorter --labels"
)

_FIRST = ("attachments", "volumes", "missing_volumes", "problems", "used_volumes", "contents")
_LATER = "images"
_OTHERS = (each.name for each in NodeDescription.DESCRIPTOR.fields if each.is_repeated)
_LISTS = (*_FIRST, *(name for name in _OTHERS if name not in (*_FIRST, _LATER, "engine_labels")), _LATER)  # by priority
# Bytes that each list may have after each round. The second has room for all attachments, which a node limits to 32 KiB.
_ROUNDS = (2 << 10, 36 << 10, MAX_DESCRIPTION_BYTES)
_ENTRY_BYTES = 5  # for the tag and the length of an entry, at most
_PROBLEM_BYTES = 600
_CUT = "… (cut)"


def fit_description(whole: NodeDescription) -> NodeDescription:
    """A copy within the limit, unless the fixed part is too large. Errors in it have no control characters."""
    fitted = _copy(whole)
    fitted_texts = [(fitted.fault, "detail"), (fitted.last_repair, "reason")]
    with_errors = (*fitted.volume_drivers, *fitted.closed_paths, *fitted.failed_fetches)
    for part, name in (*fitted_texts, *((each, "error") for each in with_errors)):
        if not is_word(text := getattr(part, name)):
            setattr(part, name, " ".join(visible(text).split()))
    if fitted.ByteSize() <= MAX_DESCRIPTION_BYTES:
        return fitted
    sizes = {name: [_size(entry) for entry in getattr(fitted, name)] for name in _LISTS}
    fixed = _copy(fitted)
    for name in _LISTS:
        fixed.ClearField(name)  # type: ignore[arg-type]
    left_out = []
    for name, count in _counts(sizes, MAX_DESCRIPTION_BYTES - _PROBLEM_BYTES - fixed.ByteSize()).items():
        del getattr(fitted, name)[count:]
        if count < len(sizes[name]) and name != _LATER:
            left_out.append(f"{len(sizes[name]) - count} of {len(sizes[name])} {name.replace('_', ' ')}")
    if left_out:
        problem = f"cannot tell the managers all that it has: its report leaves out {', '.join(left_out)}"
        fitted.problems.append(HostProblem(kind=INCOMPLETE, problem=problem, advice=SHORTEN))
    return fitted


def is_cut(description: NodeDescription) -> bool:
    """Whether its lists lack entries."""
    return any(problem.kind == INCOMPLETE for problem in description.problems)


def lasting_bytes(description: NodeDescription) -> int:
    """The size of a description without its images, which may follow later."""
    return description.ByteSize() - sum(each.ByteSize() for each in description.images)


def _counts(sizes: dict[str, list[int]], room: int) -> dict[str, int]:
    """How many entries of each list fit into `room` bytes."""
    counts, taken = dict.fromkeys(sizes, 0), dict.fromkeys(sizes, 0)
    for share in _ROUNDS:
        for name, entries in sizes.items():
            for size in entries[counts[name] :]:
                if size > room or taken[name] + size > share:
                    break
                counts[name], taken[name], room = counts[name] + 1, taken[name] + size, room - size
    return counts


def _size(entry: str | HostProblem) -> int:
    return (len(entry.encode()) if isinstance(entry, str) else entry.ByteSize()) + _ENTRY_BYTES


def fit_status(status: TaskStatus) -> TaskStatus:
    """The status itself if it fits. Otherwise a copy with shorter texts, and then with shorter lists."""
    if status.ByteSize() <= MAX_STATUS_BYTES:
        return status
    short = _copy(status)
    short.message, short.error = _cut(status.message), _cut(status.error)
    short.snapshot_problem, short.route_problem = _cut(status.snapshot_problem), _cut(status.route_problem)
    if status.HasField("container"):
        short.container.last_output = _cut(status.container.last_output)
    lists = (
        short.open_ports,
        short.anonymous_volumes,
        short.anonymous_data,
        short.changed_directories,
        short.network_directories,
        short.written_volumes,
        short.project_files,
        short.snapshots,
    )
    while short.ByteSize() > MAX_STATUS_BYTES and any(lists):
        longest = lists[max(range(len(lists)), key=lambda position: len(lists[position]))]
        del longest[len(longest) // 2 :]
    return short


def _cut(text: str) -> str:
    return text if len(text) <= MAX_STATUS_TEXT else text[: MAX_STATUS_TEXT - len(_CUT)] + _CUT


def _copy[Report: (NodeDescription, TaskStatus)](report: Report) -> Report:
    copy = type(report)()
    copy.CopyFrom(report)
    return copy
