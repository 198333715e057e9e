"""The frame around every page, and its files."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from swarm.http.messages import Document, Request

from orchestrator.console.compression import compressed
from orchestrator.console.markup import Page, tag
from orchestrator.console.paths import FRONT

PAGES = ("stacks", "volumes", "secrets", "configs", "images", "events")
HTML = "text/html; charset=utf-8"
HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}
_FILES = Path(__file__).parent / "static"
_TYPES = {
    "page.css": "text/css; charset=utf-8",
    "page.js": "text/javascript; charset=utf-8",
    "icon.svg": "image/svg+xml",
}


def document(page: Page, *, status: str = "200 OK", live: str = "") -> Document:
    """`live` is where the browser gets the changes of the page."""
    head = tag(
        "head",
        tag("meta", charset="utf-8"),
        tag("meta", name="viewport", content="width=device-width, initial-scale=1"),
        tag("meta", name="color-scheme", content="light dark"),
        tag("title", f"{page.title} – swarm"),
        tag("link", rel="stylesheet", href="page.css"),
        tag("link", rel="icon", href="icon.svg"),
        tag("script", src="page.js", defer=True) if live else None,
    )
    body = tag(
        "body",
        tag("a", "Skip to the content", href="#main", class_="skip"),
        tag(
            "header",
            tag(
                "nav",
                tag("a", "swarm", href=FRONT, class_="home"),
                *(tag("a", name.capitalize(), href=name) for name in PAGES),
            ),
            tag("span", "", id="connection", role="status") if live else None,
        ),
        tag("p", "", id="notice", class_="problem", role="alert", hidden=True) if live else None,
        tag("main", page.html(), id="main"),
        data_live=live or None,
    )
    return Document(f"<!doctype html>{tag('html', head, body, lang='en')}".encode(), HTML, status)


def file(path: str) -> Document | None:
    """A file that pages load. None if there is none at this path."""
    kind = _TYPES.get(path)
    return None if kind is None else Document((_FILES / path).read_bytes(), kind)


def finished(response: Document, request: Request) -> Document:
    """The response with the headers that protect every page, compressed if the browser accepts that."""
    return compressed(replace(response, headers={**HEADERS, **response.headers}), request)
