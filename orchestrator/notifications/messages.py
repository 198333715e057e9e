"""Writes the JSON that the receiver gets. docs/observing.md describes it. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any

from google.protobuf import json_format
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Notice

from orchestrator.notifications.settling import News

MAX_LINES = 20  # problems in the text; the lists hold all
MAX_TEXT = 500  # characters of one problem
_CALLS = re.compile(r"@(?=(?:all|channel|everyone|here)\b)", re.IGNORECASE)


def about(swarm: str, news: News) -> bytes:
    """Says which problems appeared and which are over."""
    lines = [f"{'🔴' if each.severity == 'critical' else '🟠'} {_sentence(each)}" for each in news.appeared]
    lines += [f"🟢 over: {_sentence(each).partition(': ')[0]}" for each in news.over]
    if len(lines) > MAX_LINES:
        lines[MAX_LINES:] = [f"… and {len(lines) - MAX_LINES} more: swarmctl status"]
    return plain(
        swarm, lines, appeared=[_fields(each) for each in news.appeared], cleared=list(map(_fields, news.over))
    )


def plain(swarm: str, lines: Sequence[str], **more: Any) -> bytes:
    """A message with this text."""
    text = f"Swarm {swarm}: {lines[0]}" if len(lines) == 1 else "\n".join([f"Swarm {swarm}:", *lines])
    return json.dumps({"text": text, "swarm": swarm, **more}, ensure_ascii=False).encode()


def _sentence(found: Finding | Notice) -> str:
    text = " ".join(filter(None, (found.name and f"{found.type} {found.name}", found.problem)))
    if isinstance(found, Finding) and found.advice:
        text += f" → {found.advice}"
    return _harmless(text if len(text) <= MAX_TEXT else text[: MAX_TEXT - 1] + "…")


def _harmless(text: str) -> str:
    """Errors come from containers. In a chat program they must not become links, or call everybody."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return _CALLS.sub("@\u200b", printable.replace("<", "‹").replace(">", "›"))


def _fields(found: Finding | Notice) -> dict[str, Any]:
    return json_format.MessageToDict(found)
