"""The frame around every page, and its files."""

from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from swarm.http.messages import Document, Request

from orchestrator.console.compression import compressed
from orchestrator.console.dashboards import page as dashboards
from orchestrator.console.markup import Markup, Page, tag
from orchestrator.console.pages import change, logs, terminal
from orchestrator.console.paths import FRONT
from orchestrator.console.rights import Rights

SECTIONS = {
    "": "Overview", "dashboards": "Dashboards", "stacks": "Stacks", "domains": "Domains", "volumes": "Volumes",
    "secrets": "Secrets", "configs": "Configs", "images": "Images", "teams": "Teams", "users": "Users", "events": "Events",
    "audit": "Audit log",
}  # fmt: skip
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
_STATIC = Path(__file__).parent / "static"
_FILES = ("page.css", "page.js", "icon.svg", *change.FILES, *dashboards.FILES, *logs.FILES, *terminal.FILES)
_TYPES = {".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml"}


class Frame(NamedTuple):
    """What the header shows."""

    rights: Rights
    path: str = ""  # of the page
    user: str = ""  # if the user can log out


def document(page: Page, frame: Frame | None = None, *, status: str = "200 OK", live: str = "") -> Document:
    """The whole HTML document of a page.

    Without `frame`, the page is a card without navigation. `live` is where the browser gets the changes of the page."""
    head = tag(
        "head",
        tag("meta", charset="utf-8"),
        tag("meta", name="viewport", content="width=device-width, initial-scale=1"),
        tag("meta", name="color-scheme", content="light dark"),
        tag("title", f"{page.title} – swarm"),
        tag("link", rel="icon", href="icon.svg"),
        map(_include, (*page.files, "page.css")),
        _include("page.js") if live else None,
    )
    body = tag(
        "body",
        None if frame is None else _header(frame),
        tag("p", "", id="notice", class_="problem", role="alert", hidden=True) if live else None,
        tag("main", page.html(), id="main", class_="dialog" if frame is None else None),
        data_live=live or None,
    )
    headers = {}
    if page.files == terminal.FILES:  # xterm.js writes its colours and sizes into style elements
        policy = HEADERS["Content-Security-Policy"]
        headers["Content-Security-Policy"] = policy.replace("style-src 'self'", "style-src 'self' 'unsafe-inline'")
    return Document(f"<!doctype html>{tag('html', head, body, lang='en')}".encode(), HTML, status, headers)


def _include(path: str) -> Markup:
    return tag("script", src=path, defer=True) if path.endswith(".js") else tag("link", rel="stylesheet", href=path)


def _header(frame: Frame) -> Markup:
    links = (
        tag("a", title, href=path or FRONT, aria_current=path in (frame.path, f"{frame.path}s") and "page")
        for path, title in SECTIONS.items()
        if frame.rights.may_open(path)
    )
    return tag(
        "header",
        tag("a", "Skip to the content", href="#main", class_="skip"),
        tag("a", tag("img", src="icon.svg", alt=""), "swarm", href=FRONT, class_="home"),
        tag("nav", links, aria_label="Sections"),
        tag("span", "", id="connection", role="status"),
        tag("span", frame.user and tag("b", frame.user), str(frame.rights), class_="account"),
        tag("form", tag("button", "Log out"), method="post", action="logout") if frame.user else None,
    )


def file(path: str) -> Document | None:
    """A file that pages load. None if there is none at this path."""
    return Document((_STATIC / path).read_bytes(), _TYPES[Path(path).suffix]) if path in _FILES else None


def finished(response: Document, request: Request) -> Document:
    """The response with the headers that protect every page, compressed if the browser accepts that."""
    return compressed(replace(response, headers={**HEADERS, **response.headers}), request)
