"""The confirmation before a change, the report after it, and the error page. Pure."""

from collections.abc import Iterable

from orchestrator.console.changes.confirmation import Question, Stale
from orchestrator.console.changes.plan import CONTENT, Report
from orchestrator.console.markup import Markup, Page, prose, tag
from orchestrator.console.pages.parts import link_button
from orchestrator.wording.words import with_short_digests

_STALE = "This confirmation is out of date. Either you have sent it already, or something has changed meanwhile."


def question_page(asked: Question) -> Page:
    plan, form, back = asked
    text = tag("textarea", name=CONTENT, rows=4, required=True, autocomplete="off", spellcheck="false")
    answer = tag(
        "form",
        (tag("input", type="hidden", name=name, value=value) for name, value in form.items() if name != CONTENT),
        tag("label", plan.asks_for, text, class_="asked") if plan.asks_for else None,
        tag("button", "Confirm", class_="primary final" if plan.is_final else "primary"),
        link_button("Cancel", back),
        method="post",
        action="change",
        class_="actions",
    )
    warnings = (
        tag("p", "Warning: ", prose(with_short_digests(each)), class_="warning")
        for each in (*plan.risks, *plan.warnings)
    )
    return _dialog(with_short_digests(plan.question), _list([*plan.lines, *plan.outlook]), *warnings, answer)


def stale_page(stale: Stale) -> Page:
    """The page that says that nothing was done, because the user's view was outdated.

    It has no button that changes something, which the second half of a double click could hit."""
    again = link_button("Start again", stale.again) if stale.again else None
    ways = tag("div", link_button("Show the current state", stale.back), again, class_="actions")
    return _dialog("Nothing was done this time", tag("p", _STALE), _list(stale.news), ways)


def _list(lines: Iterable[str]) -> Markup:
    return tag("ul", (tag("li", prose(with_short_digests(line))) for line in lines), class_="effects")


def report_page(report: Report) -> Page:
    lines = tag("div", (tag("p", prose(line)) for line in report.lines), class_="report")
    return _dialog(report.title, lines, link_button("Continue", report.onward))


def error_page(title: str, message: str, back: str) -> Page:
    return _dialog(title, tag("p", prose(message), class_="problem", role="alert"), link_button("Back", back))


def _dialog(title: str, *content: Markup) -> Page:
    return Page(title, (tag("section", tag("h1", title), *content, class_="dialog"),))
