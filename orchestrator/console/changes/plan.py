"""What each change consists of: the subject that it reads, and the plan that it makes from that. Neither writes anything.

Only `confirmation` carries out a plan, so no change can avoid its checks.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from orchestrator.client.session import Session


type Form = Mapping[str, str]
type Facts = Mapping[str, str]  # short texts by their titles; addresses hold them, so they must not be secret
CONTENT, FILE = "content", "file"  # the fields that `Plan.asks_for` adds: a typed text, and a file's bytes in hex
HOST = "host"  # the request's header of that name, which a confirmed form gets as a field


@dataclass(frozen=True)
class Subject[T]:
    """What a change is about. If one of its `facts` changes, the confirmations that were shown before are stale."""

    kind: str
    name: str
    stored: T
    facts: Facts
    page: str


class Report(NamedTuple):
    """What the user must read after a change."""

    title: str
    lines: Sequence[str]
    onward: str  # the next page


@dataclass(frozen=True)
class Plan:
    """What a change would do. The user confirms the question, the lines, the warnings and the gist.

    The outlook and the risks are only shown, because they have figures and names of tasks that may differ a moment later."""

    question: str
    lines: Sequence[str]
    # Makes the change, with the version of the subject if the request has one. Without a report, the subject's page follows.
    carry_out: Callable[[], object]
    _: KW_ONLY
    warnings: Sequence[str] = ()
    outlook: Sequence[str] = ()  # shown like the lines
    risks: Sequence[str] = ()  # shown like the warnings
    gist: Sequence[str] = ()  # what the outlook and the risks mean for each object, without figures
    is_final: bool = False  # nothing can undo it
    asks_for: str = ""  # the label of content that must never be in an address or on a page


@dataclass(frozen=True)
class ConsoleChange[T]:
    read: Callable[[Session, str], Subject[T]]  # takes the field `of`
    plan: Callable[[Session, T, Form], Plan]
