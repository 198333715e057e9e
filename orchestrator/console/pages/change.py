"""The confirmation before a change, the report after it, and the error page. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from orchestrator.console.changes.confirmation import Question, Stale
from orchestrator.console.changes.plan import CONTENT, FILE, Report
from orchestrator.console.markup import Markup, Page, prose, tag
from orchestrator.console.pages.parts import link_button
from orchestrator.validation.files import MAX_SECRET_BYTES
from orchestrator.wording.words import with_short_digests

FILES = ("upload.js",)
_STALE = "This confirmation is out of date. Either you have sent it already, or something has changed meanwhile."


def question_page(asked: Question) -> Page:
    plan, form, back = asked
    known = {name: value for name, value in form.items() if name not in (CONTENT, FILE)}
    answer = tag(
        "form",
        (tag("input", type="hidden", name=name, value=value) for name, value in known.items()),
        _content_fields(plan.asks_for) if plan.asks_for else None,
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
    page = _dialog(with_short_digests(plan.question), _list([*plan.lines, *plan.outlook]), *warnings, answer)
    return replace(page, files=FILES) if plan.asks_for else page


def _content_fields(label: str) -> Iterator[Markup]:
    """Browsers change the line breaks of a text, so only a file gives exact bytes. upload.js shows its field."""
    text = tag("textarea", name=CONTENT, rows=4, required=True, autocomplete="off", spellcheck="false")
    yield tag("label", f"{label}, as UTF-8 text whose line breaks become LF", text, class_="asked")
    chooser = tag("input", type="file", id="chooser", autocomplete="off", data_limit=MAX_SECRET_BYTES)
    yield tag("label", "Or a file, whose bytes stay as they are", chooser, class_="asked", hidden=True)
    yield tag("input", type="hidden", name=FILE)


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
