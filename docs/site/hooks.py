"""Adapts the pages, which are written for GitHub, to MkDocs."""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

CHANGELOG = Path(__file__).parents[2] / "CHANGELOG.md"
LINK = re.compile(r"\[([^]]+)\]\(\.\./\.\./([^)#]+)[^)]*\)")


def on_files(files: Files, config: MkDocsConfig) -> None:
    """The changelog is at the top of the checkout, and becomes a page at the top of the manual."""
    files.append(File.generated(config, CHANGELOG.name, content=CHANGELOG.read_text().replace("](docs/", "](")))


def on_page_markdown(markdown: str, **_: object) -> str:
    """The site has only the manual, so a link to another file of the checkout becomes that file's path."""
    markdown = markdown.replace(f"../{CHANGELOG.name}", CHANGELOG.name)
    return LINK.sub(lambda link: f"`{link[2]}`" if "/" in link[1] else f"{link[1]} (`{link[2]}`)", markdown)


def on_page_content(html: str, **_: object) -> str:
    """In a table, GitHub needs a backslash before each `|`. Inside code, MkDocs would show it."""
    return re.sub(r"<td>.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
