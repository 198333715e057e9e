"""The addresses of the pages. All are relative and in one directory, because the pages are below a random path."""

import re
from collections.abc import Mapping
from urllib.parse import urlencode

from swarm.basics.errors import InvalidArgument

FRONT = "./"


def service_path(name: str) -> str:
    return f"service?{urlencode({'name': name})}"


def node_path(id_: str) -> str:
    return f"node?{urlencode({'name': id_})}"


def settings_path(service: str) -> str:
    return f"settings?{urlencode({'name': service})}"


def log_path(of: str, *, archived: bool = False) -> str:
    """The path of the log page for a service or a task."""
    return f"logs?{urlencode({'of': of})}" + ("&last=all" if archived else "")


def stack_log_path(stack: str) -> str:
    return f"logs?{urlencode({'stack': stack})}"


def event_path(of: str) -> str:
    return f"events?{urlencode({'of': of})}"


def stack_path(name: str) -> str:
    return f"stack?{urlencode({'name': name})}"


def dashboard_path(type_: str, name: str, span: str = "", more: Mapping[str, str | int] | None = None) -> str:
    wanted = {"type": type_, "name": name, "span": span, **(more or {})}
    return f"dashboards?{urlencode({key: value for key, value in wanted.items() if value})}"


def release_path(stack: str, number: int) -> str:
    return f"release?{urlencode({'name': stack, 'number': number})}"


def team_path(name: str) -> str:
    return f"team?{urlencode({'name': name})}"


def user_path(name: str) -> str:
    return f"user?{urlencode({'name': name})}"


def terminal_path(task_id: str) -> str:
    return f"terminal?{urlencode({'of': task_id})}"


def number_in(query: Mapping[str, str], name: str) -> int:
    """A parameter that fits into 64 bits; 0 if it is missing. Raises InvalidArgument."""
    text = query.get(name) or "0"
    if not re.fullmatch(r"[0-9]{1,19}", text):
        raise InvalidArgument(f"{name} {text!r} is not a valid number; check the address of this page")
    return int(text)
