"""Presses the buttons of the console's pages, as a browser does."""

import re
from html import unescape
from urllib.parse import parse_qsl, urlencode

from swarm.http.messages import Document, MultiMap, Request, sent

from orchestrator.console.site import UserSite


def text(document: Document) -> str:
    assert isinstance(document.body, bytes)
    return document.body.decode()


def fields_of(page: str) -> dict[str, str]:
    """The hidden fields of the page."""
    return {
        name: unescape(value) for name, value in re.findall(r'<input type="hidden" name="(.*?)" value="(.*?)"', page)
    }


async def get(site: UserSite, link: str) -> Document:
    """Follows redirects."""
    path, _, query = link.removeprefix("./").partition("?")
    response = await site.handle(Request("GET", path, MultiMap(parse_qsl(query))), path)
    return await get(site, response.headers["Location"]) if "Location" in response.headers else response


async def ask(site: UserSite, change: str, of: str, **form: str) -> str:
    """The page that follows a button."""
    return text(await get(site, f"change?{urlencode({'change': change, 'of': of, **form})}"))


async def answer(site: UserSite, question: str, host: str = "", **typed: str) -> Document:
    """Presses Confirm on that page."""
    assert ">Confirm<" in question, question.partition("<main")[2]
    body = sent(urlencode({**fields_of(question), **typed}).encode())
    return await site.handle(Request("POST", "change", headers=MultiMap([("host", host)]), body=body), "change")


async def confirm(site: UserSite, change: str, of: str, content: str = "", **form: str) -> str:
    return text(await answer(site, await ask(site, change, of, **form), content=content))
