"""The pages that a browser sees before its login. Pure."""

from collections.abc import Sequence
from urllib.parse import urlencode

from orchestrator.console.markup import Page, tag, titled


def choice_page(providers: Sequence[str], back: str) -> Page:
    links = {name: f"login?{urlencode({'provider': name, 'back': back})}" for name in providers}
    return titled(
        "Log in",
        *(
            tag("p", tag("a", f"Log in with {name}", href=link, class_="button primary"))
            for name, link in links.items()
        ),
        tag(
            "p",
            "Or run " if providers else "Run ",
            tag("code", "swarmctl console open"),
            ", and open its link in this browser. Then ",
            tag("a", "continue here", href=back),
            ".",
        ),
        tag("p", "If you have no account, ask an administrator for an invitation.", class_="note"),
    )


def link_page(token: str, attempt: str) -> Page:
    """The page that a login link opens.

    Only the button uses the token, because chats and mail servers fetch links. `attempt` is as in `LogInRequest`."""
    return titled(
        "Log in",
        tag("p", "This link works once. Continue only if it was made for you."),
        tag(
            "form",
            tag("input", type="hidden", name="token", value=token),
            tag("input", type="hidden", name="attempt", value=attempt),
            tag("button", "Log in", class_="button primary", autofocus=True),
            method="post",
            action="login",
        ),
    )


def refusal_page(reason: str) -> Page:
    return titled(
        "That did not work",
        tag("p", reason, class_="problem", role="alert"),
        tag("p", tag("a", "Back to the console", href="/", class_="button")),
    )
