"""Makes a confirmation do what it showed, once. Its functions block.

A button leads to the address of a confirmation, which has a new request id and the facts of the subject. So a reload and the
back button return to the same confirmation, and any console can check it:

* It is stale if a fact has changed, or if the plan now has a sentence that the user has not seen. Then it does nothing.
* Its writes carry its request id, so the managers apply them once, even if two consoles send them at the same time.
* They carry the version that was checked, so the check is repeated if another client writes first.
"""

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import parse_qsl, urlencode

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.basics.ids import id_source

from orchestrator.client.calls import retry_conflicts
from orchestrator.console.changes import nodes, secrets, services, stacks, users
from orchestrator.console.changes.plan import CONTENT, FILE, HOST, ConsoleChange, Form, Plan, Report, Subject
from orchestrator.console.paths import FRONT
from orchestrator.console.refusals import Refused

if TYPE_CHECKING:
    from orchestrator.client.session import Session
    from orchestrator.console.rights import Rights

_OF_ADMINISTRATORS: Mapping[str, ConsoleChange[Any]] = {**nodes.CHANGES, **users.CHANGES}
CHANGES: Mapping[str, ConsoleChange[Any]] = {
    **services.CHANGES,
    **stacks.CHANGES,
    **secrets.CHANGES,
    **_OF_ADMINISTRATORS,
}
REQUEST, SEEN, SHOWN = "request", "seen", "shown"  # the fields with the id, the facts, and the digests of the sentences
TAB = "tab"  # the field that differs each time that a confirmation is shown
_INCOMPLETE = "this form is incomplete; go back and try again"


class Question(NamedTuple):
    plan: Plan
    form: Form  # to send with the answer
    back: str


class Stale(NamedTuple):
    """Why a confirmation does nothing."""

    news: Sequence[str]
    back: str
    again: str = ""  # the address of a new confirmation


def address(session: Session, rights: Rights, form: Form) -> str:
    """The address of a new confirmation for the form of a button. Raises what `ask` raises."""
    facts = _read(session, rights, form).facts
    return _path(form, **{REQUEST: id_source()(), SEEN: urlencode(facts)})


def ask(session: Session, rights: Rights, form: Form) -> Question | Stale:
    """The question that confirms a form's change.

    Raises InvalidArgument if the form is malformed, PermissionDenied, and the managers' errors."""
    return retry_conflicts(lambda: _ask_once(session, rights, form))


def _ask_once(session: Session, rights: Rights, form: Form) -> Question | Stale:
    """Plans the change and returns its question, or says that the page was stale.

    Raises Conflict if the subject changes before the plan's dry run, as a service does while its update advances."""
    try:
        subject = _read(session, rights, form)
    except NotFound:
        return Stale(["What it was about no longer exists"], FRONT)
    if not form.get(REQUEST):
        raise InvalidArgument(_INCOMPLETE)
    seen = dict(parse_qsl(form.get(SEEN, ""), keep_blank_values=True))
    if seen != subject.facts:
        return Stale(_news(seen, subject), subject.page, _path(form))
    plan = CHANGES[form["change"]].plan(session, subject.stored, form)
    return Question(plan, {**form, SHOWN: " ".join(_sentences(plan)), TAB: id_source()()}, subject.page)


def confirm(session: Session, rights: Rights, form: Form) -> Report | Stale | str:
    """Carries out the plan, unless it is stale. A text is the page to show next. Raises what `ask` raises."""

    def attempt() -> Report | Stale | str:
        asked = _ask_once(once, rights, form)
        if isinstance(asked, Stale):
            return asked
        shown = form.get(SHOWN, "").split()
        if unseen := [sentence for digest, sentence in _sentences(asked.plan).items() if digest not in shown]:
            return Stale([f"It would now say: {each}" for each in unseen], asked.back, _path(form))
        result = asked.plan.carry_out()
        return result if isinstance(result, Report) else asked.back

    with closing(session.with_request_id(form.get(REQUEST, ""))) as once:
        return retry_conflicts(attempt)


def _read(session: Session, rights: Rights, form: Form) -> Subject[Any]:
    name = form.get("change", "")
    if name not in CHANGES or not form.get("of"):
        raise InvalidArgument(_INCOMPLETE)
    if name in _OF_ADMINISTRATORS and not rights.is_admin:
        raise Refused("only administrators may make this change; ask one", name, form["of"])
    subject = CHANGES[name].read(session, form["of"])
    if not rights.may_change(subject.name):
        raise Refused(f'you may only view {subject.kind} "{subject.name}"; ask an administrator', name, subject.name)
    return subject


def _news(seen: Mapping[str, str], subject: Subject[Any]) -> list[str]:
    sides = ((title, seen.get(title), subject.facts.get(title)) for title in {**seen, **subject.facts})
    return [
        f"{title} of {subject.kind} {subject.name}: {old or 'none'} → {new or 'none'}"
        for title, old, new in sides
        if old != new
    ]


def _sentences(plan: Plan) -> dict[str, str]:
    """What the user confirms, by digest."""
    sentences = (plan.question, *plan.lines, *plan.warnings, *plan.gist)
    return {hashlib.sha256(each.encode()).hexdigest()[:12]: each for each in sentences}


def _path(form: Form, **more: str) -> str:
    asked = {
        name: value for name, value in form.items() if name not in (REQUEST, SEEN, SHOWN, TAB, CONTENT, FILE, HOST)
    }
    return f"change?{urlencode({**asked, **more})}"
