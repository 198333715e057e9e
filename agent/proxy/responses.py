"""The responses that HAProxy makes itself. Pure."""

from __future__ import annotations


def error_file(status: str, text: str) -> str:
    headers = f"content-type: text/plain\r\ncache-control: no-cache\r\ncontent-length: {len(text) + 1}"
    return f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{text}\n"


def answer(status: int, text: str) -> str:
    """A rule without its condition."""
    return f'http-request return status {status} content-type text/plain string "{text}\\n"'
