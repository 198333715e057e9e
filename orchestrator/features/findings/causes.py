"""Links findings to the findings that cause them, so that clients can show one cause as one problem. Pure.

A check names the causes of its finding with `caused_by`. It reads them from typed state, never from a message. It names
causes only if they explain the whole finding. It need not know whether the other checks report these causes, because
`with_listed_causes` drops those that are not in the list. `orchestrator.wording.findings` does the grouping.
"""

from collections.abc import Iterable, Sequence

from swarm.basics.names import DISK_FULL
from swarm.rules.task_causes import has_left
from swarm.v1.overview_pb2 import Finding, FindingKey
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node

from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import Kind, OpenKind

type Causes = Sequence[FindingKey]

# A node that is down has one of these findings.
_DOWN: Sequence[tuple[str, Kind]] = (
    ("node", "unfit"),
    ("node", "too-old"),
    ("manager", "unreachable"),
    ("node", "down"),
)


def cause(type_: str, name: str, kind: Kind | OpenKind) -> FindingKey:
    """A reference to the finding with this type, name and kind, for use as the cause of another finding."""
    return FindingKey(type=type_, name=name, kind=kind)


def caused_by(causes: Causes, found: Finding, *, short_problem: str = "", needs_advice: bool = True) -> Finding:
    """Adds the causes to the finding, and returns it. Changes nothing if there are none.

    Clients may list the finding under its cause. There they show `short_problem` in place of its problem text, and show its
    advice only if `needs_advice` is set."""
    if causes:
        found.causes.extend(causes)
        found.short_problem, found.cause_has_advice = short_problem, not needs_advice
    return found


def causes_if_down(node: Node | None) -> Causes:
    """References to each finding that could report this node as down. Empty if it is up, has left or was removed."""
    if node is None or node.status.state != NODE_STATE_DOWN or has_left(node):
        return ()
    return [cause(type_, node_name(node), kind) for type_, kind in _DOWN]


def causes_if_down_or_full(node: Node | None) -> Causes:
    """References to each finding that could report this node as down, or its disk as full. Empty if it is neither."""
    if node is not None and node.status.state != NODE_STATE_DOWN:
        is_full = any(problem.kind == DISK_FULL for problem in node.description.problems)
        return [FindingKey(type="node", name=node_name(node), kind=DISK_FULL)] if is_full else ()
    return causes_if_down(node)


def causes_if_all_parts_explained(parts: Iterable[Causes]) -> Causes:
    """Joins the causes of a finding's parts, such as one part for each missing task. Empty if any part has no known cause."""
    found: list[FindingKey] = []
    for causes in parts:
        if not causes:
            return ()
        found += causes
    return found


def identity_of(found: Finding | FindingKey) -> tuple[str, str, str]:
    """The type, name and kind, which identify a finding within one list."""
    return found.type, found.name, found.kind


def with_listed_causes(findings: Sequence[Finding]) -> list[Finding]:
    """Returns the findings, each with only those of its causes that are themselves problems in this list.

    A cause that is missing from the list, is only a note, or is named twice is dropped. The arguments are not changed."""
    problems = {identity_of(each) for each in findings if not each.note}

    def without_unlisted_causes(found: Finding) -> Finding:
        kept = {key: each for each in found.causes if (key := identity_of(each)) in problems}
        copy = Finding()
        copy.CopyFrom(found)
        copy.ClearField("causes")
        copy.causes.extend(kept.values())
        if not kept:
            copy.short_problem, copy.cause_has_advice = "", False
        return copy

    return [without_unlisted_causes(each) if each.causes else each for each in findings]
