"""The addresses of the pages. All are relative and in one directory, because the pages are below a random path."""

from __future__ import annotations

from urllib.parse import urlencode

FRONT = "./"


def service_path(name: str) -> str:
    return f"service?{urlencode({'name': name})}"


def node_path(id_: str) -> str:
    return f"node?{urlencode({'name': id_})}"


def log_path(of: str, *, archived: bool = False) -> str:
    """`of`: a service or a task."""
    return f"logs?{urlencode({'of': of})}" + ("&archived=1" if archived else "")


def event_path(of: str) -> str:
    return f"events?{urlencode({'of': of})}"
