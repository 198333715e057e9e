"""The confirmation before a change, and the error page. Pure."""

from __future__ import annotations

from orchestrator.console.changes import Effect, Form
from orchestrator.console.markup import Page, tag, titled


def question_page(effect: Effect, form: Form) -> Page:
    """`form` is sent again when the user confirms."""
    buttons = tag(
        "form",
        *(tag("input", type="hidden", name=name, value=value) for name, value in form.items()),
        tag("button", "Confirm", class_="primary"),
        tag("a", "Cancel", href=effect.back, class_="button"),
        method="post",
        action="change",
        class_="actions",
    )
    effects = tag("ul", *(tag("li", line) for line in effect.lines), class_="effects")
    return titled(effect.question, effects, buttons)


def error_page(title: str, message: str, back: str) -> Page:
    return titled(title, tag("p", message, class_="problem", role="alert"), tag("p", tag("a", "Back", href=back)))
