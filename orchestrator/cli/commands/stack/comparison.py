"""What `stack diff` has found, as text and as JSON. Both show the same, so both hide the values that may be passwords."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from swarm.basics.names import some_of
from swarm.text.escaping import visible

from orchestrator.cli.formatting.spec_diff import signed_lines
from orchestrator.wording.spec_diff import Difference

POLICY = "release policy"
_VERBS = {"create": "New", "update": "Changed", "remove": "Removed"}


class Change(NamedTuple):
    """An object that differs from the files. A deployment leaves a `left-over` one, unless it prunes."""

    action: Literal["create", "update", "remove", "left-over"]
    kind: str
    name: str = ""  # empty for the release policy
    settings: Sequence[Difference] = ()
    fields: Sequence[str] = ()  # further ones that differ, without their values
    has_new_content: bool = False


@dataclass(frozen=True)
class Comparison:
    stack: str
    refusals: Sequence[str]
    changes: Sequence[Change]
    builds: Sequence[str]  # the images whose sources were not compared
    secrets: Sequence[str]  # those whose contents were not compared

    @property
    def is_same(self) -> bool:
        """Whether everything was compared, and nothing differs."""
        return not (self.refusals or self.changes or self.builds or self.secrets)

    def lines(self) -> Iterator[str]:
        yield from (visible(f"Refused: {refusal}") for refusal in self.refusals)
        for change in self.changes:
            yield _heading(change)
            yield from (f"  {line}" for line in signed_lines(change.settings))
            yield from (f"  ~ {field}" for field in change.fields)
        if self.secrets:
            yield f"Not compared: the contents of {some_of(self.secrets)}; only administrators may ask for that"
        if self.builds:
            yield f"Not compared: the source files of {some_of(self.builds)}; `stack deploy` builds again"
        if self.is_same:
            yield "No difference"

    def document(self) -> dict[str, Any]:
        return {
            "stack": self.stack,
            "refusals": list(self.refusals),
            "changes": [_document(change) for change in self.changes],
            "not_compared": {"builds": list(self.builds), "secrets": list(self.secrets)},
        }


def _heading(change: Change) -> str:
    subject = f"{change.kind} {change.name}".strip()
    if change.action == "left-over":
        return f"Not in the files: {subject} (`stack deploy --prune` removes it)"
    reason = ": it has new content, and the tasks that use it are replaced" if change.has_new_content else ""
    return f"{_VERBS[change.action]} {subject}{reason}"


def _document(change: Change) -> dict[str, Any]:
    return {
        "action": change.action,
        "kind": change.kind,
        "name": change.name,
        "settings": [
            {"name": each.title, "removed": each.before, "added": each.after, "changed": list(each.changed)}
            for each in change.settings
        ],
        "fields": [*change.fields, *(["data"] if change.has_new_content else [])],
    }
