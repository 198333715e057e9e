"""Writes the JSON messages for the webhook. docs/guides/observing.md#get-notified describes them. Pure."""

import json
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Notice

from orchestrator.features.notifications.settling import ProblemChanges

MAX_LINES = 20  # problems in the text; the lists hold all
MAX_TEXT = 500  # characters of one problem
MIN_PROBLEM = 200  # of these, which long advice leaves to the problem itself
# A zero-width space goes after these: the @ of a mention, the ] of a Markdown link or picture, and the start of a bare URL.
_MARKUP = re.compile(r"@|\](?=[(\[:])|:(?=//)|\bwww(?=\.)", re.IGNORECASE)
_DISCORD = re.compile(r"(\w+\.)?discord(app)?\.com")
_GOOGLE_CHAT = "chat.googleapis.com"
_DISCORD_LENGTH, _GOOGLE_CHAT_LENGTH = 2000, 4096  # of a message


def changes_message(swarm: str, changes: ProblemChanges) -> bytes:
    """Returns the JSON message that reports which problems appeared and which are resolved."""
    lines = [f"{'🔴' if each.severity == 'critical' else '🟠'} {_chat_line(each)}" for each in changes.appeared]
    lines += [f"🟢 resolved: {_chat_line(each).partition(': ')[0]}" for each in changes.over]
    if len(lines) > MAX_LINES:
        lines[MAX_LINES:] = [f"… and {len(lines) - MAX_LINES} more: swarmctl status"]
    return text_message(
        swarm,
        lines,
        appeared=[_json_fields(each) for each in changes.appeared],
        cleared=list(map(_json_fields, changes.over)),
    )


def text_message(swarm: str, lines: Sequence[str], **more: Any) -> bytes:
    """Returns a JSON message with the swarm's name and these lines as its text. `more` adds fields."""
    text = f"Swarm {swarm}: {lines[0]}" if len(lines) == 1 else "\n".join([f"Swarm {swarm}:", *lines])
    return json.dumps({"text": text, "swarm": swarm, **more}, ensure_ascii=False).encode()


def format_for_receiver(url: str, message: bytes) -> bytes:
    """Adapts the message to the chat service at `url`. Google Chat refuses unknown fields, and Discord has its own field
    names."""
    parts, text = urlsplit(url), json.loads(message)["text"]
    fields: dict[str, Any]
    if parts.hostname == _GOOGLE_CHAT:
        fields = {"text": _shortened(text, _GOOGLE_CHAT_LENGTH)}
    elif _DISCORD.fullmatch(parts.hostname or ""):
        fields = {"text" if parts.path.rstrip("/").endswith("/slack") else "content": _shortened(text, _DISCORD_LENGTH)}
    else:
        return message
    return json.dumps(fields, ensure_ascii=False).encode()


def _shortened(text: str, length: int) -> str:
    """Cuts the text to `length` UTF-16 code units.

    An emoji takes two of those, so the text fits however the receiver measures it."""
    units = text.encode("utf-16-le")
    return text if len(units) <= 2 * length else units[: 2 * length - 2].decode("utf-16-le", "ignore") + "…"


def _chat_line(found: Finding | Notice) -> str:
    """Returns the chat line for a problem and its advice.

    A long problem, such as one with a container's error, is cut so that the commands in the advice still fit."""
    text = " ".join(filter(None, (found.name and f"{found.type} {found.name}", found.problem)))
    if isinstance(found, Finding) and found.advice:
        advice = f" → {found.advice}"
        text = _shortened(text, max(MIN_PROBLEM, MAX_TEXT - len(advice))) + advice
    return _without_markup(_shortened(text, MAX_TEXT))


def _without_markup(text: str) -> str:
    """Changes the text so that a chat service finds no links, pictures or mentions of users in it.

    The text may quote a container's error message, which cannot be trusted."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return _MARKUP.sub("\\g<0>\u200b", printable.replace("<", "‹").replace(">", "›"))


def _json_fields(found: Finding | Notice) -> dict[str, Any]:
    from google.protobuf import json_format  # most swarms have no webhook

    return json_format.MessageToDict(found)
