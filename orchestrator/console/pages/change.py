"""The confirmation before a change, and the error page. Pure."""

from __future__ import annotations

from orchestrator.console.changes import Effect, Form
from orchestrator.console.markup import Markup, Page, prose, tag
from orchestrator.console.pages.parts import link_button


def question_page(effect: Effect, form: Form) -> Page:
    """`form` is sent again when the user confirms."""
    buttons = tag(
        "form",
        *(tag("input", type="hidden", name=name, value=value) for name, value in form.items()),
        tag("button", "Confirm", class_="primary"),
        link_button("Cancel", effect.back),
        method="post",
        action="change",
        class_="actions",
    )
    effects = tag("ul", *(tag("li", line) for line in effect.lines), class_="effects")
    return _dialog(effect.question, effects, buttons)


def error_page(title: str, message: str, back: str) -> Page:
    return _dialog(title, tag("p", prose(message), class_="problem", role="alert"), link_button("Back", back))


def _dialog(title: str, *content: Markup) -> Page:
    return Page(title, (tag("section", tag("h1", title), *content, class_="dialog"),))
