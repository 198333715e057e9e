"""Adapts the pages, which are written for GitHub, to MkDocs."""

import re

LINK = re.compile(r"\[([^]]+)\]\(\.\./\.\./([^)#]+)[^)]*\)")


def on_page_markdown(markdown: str, **_: object) -> str:
    """The site has only the manual, so a link to another file of the checkout becomes that file's path."""
    return LINK.sub(lambda link: f"`{link[2]}`" if "/" in link[1] else f"{link[1]} (`{link[2]}`)", markdown)


def on_page_content(html: str, **_: object) -> str:
    """In a table, GitHub needs a backslash before each `|`. Inside code, MkDocs would show it."""
    return re.sub(r"<td>.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
