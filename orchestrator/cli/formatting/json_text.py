"""Writes JSON that cannot control a terminal."""

import json
from binascii import b2a_base64
from typing import Any

from swarm.text.escaping import visible_in_json


def json_text(value: Any, indent: int | None = None) -> str:
    """Writes a value as JSON. As in Go, one line has no spaces, and bytes are base64."""
    separators = (",", ":" if indent is None else ": ")
    return visible_in_json(json.dumps(value, indent=indent, separators=separators, ensure_ascii=False, default=_base64))


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()
