"""Compares the shapes of two swarms' answers: their keys, their types, their words, and the forms of their other texts.

We may have more fields than Docker if they are empty, because Go reads an empty field like a missing one.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

EMPTY, MISSING, OBJECT, BLANK, LIST = "empty", "missing", "object", "blank object", "list"
_FORMS = {
    "TIME": r"\b2\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z",
    "DATE": r"\b2\d{3}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)? \+0000 (UTC|utc)",
    "AGE": r"(?i)\b(less than a second|about a minute|\d+ (second|minute)s?)\b",
    "SIZE": r"\b[\d.]+(e\+\d+)? ?[kKMG]?i?B\b",
    "SHARE": r"[\d.]+%",
    "PATH": r"^/(tmp|var/lib|proc/\d+)/.*",
    "PEM": r"(?s)^-----BEGIN CERTIFICATE-----.*-----END CERTIFICATE-----\n$",
    "BASE64": r"^M[A-Za-z0-9+/]{20,}=*$",  # of DER
    "HEX64": r"\b[0-9a-f]{64}\b",
    "HASH50": r"\b[0-9a-z]{49,50}\b",
    "ID25": r"\b[0-9a-z]{25}\b",
    "ID12": r"\b[0-9a-z]{12}\b",
    "MAC": r"\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b",
    "CLOCK": r"\b\d\d:\d\d\b",
    "ADDRESS": r"\b(?!0\.)\d+\.\d+\.\d+\.\d+",
    "/BITS": r"(?<=ADDRESS)/\d+",
}
_NUMBERS_AS_TEXT = ("vxlanid_list", "execDuration", "Processes.[].[]", "PIDs")
_UNORDERED = ("Labels", "Mounts", "Networks")  # in the rows of lists
# Whether a failed update leaves a failed task, a stopped one or both depends on the timing.
_RACY = re.compile(r"rolled-back\S* (?![Rr]unning)")
Shapes = dict[tuple[str, str], set[str]]  # by the title of an answer or of an item in it, and the path of a field


def differences(dockers: dict[str, Any], ours: dict[str, Any]) -> Iterator[str]:
    """A line for each, such as `/tasks web running → Status.Message: Docker 'started', ours 'running'`.

    If a whole object is missing, its fields get no lines."""
    both = _shapes(dockers), _shapes(ours)
    for title, path in sorted(both[0].keys() | both[1].keys()):
        parent = (title, path.rpartition(".")[0])
        if path and not all(shapes.get(parent, set()) & {OBJECT, BLANK, LIST} for shapes in both):
            continue
        theirs, own = (shapes.get((title, path), {MISSING}) for shapes in both)
        if not _agree(theirs, own):
            yield f"{title} → {path}: Docker {_listed(theirs - own)}, ours {_listed(own - theirs)}"


def _agree(theirs: set[str], own: set[str]) -> bool:
    if own <= {EMPTY, BLANK} and theirs <= {EMPTY, MISSING}:
        return True
    first, second = ({OBJECT if shape == BLANK else shape for shape in each - {EMPTY}} for each in (theirs, own))
    return first == second


def _listed(shapes: set[str]) -> str:
    return " | ".join(sorted(shapes)) or "nothing else"


def _shapes(answers: dict[str, Any]) -> Shapes:
    found: Shapes = defaultdict(set)
    services = {each["ID"]: each["Spec"]["Name"] for each in answers["/services"]}
    hosts = "|".join(re.escape(each["Description"]["Hostname"]) for each in answers["/nodes"])
    for request, answer in answers.items():
        for item in answer if isinstance(answer, list) else [answer]:
            title = f"{request} {_form(_name(item, services))}".strip() if isinstance(answer, list) else request
            for path, shape in () if _RACY.search(title) else _fields(item, ""):
                found[title, re.sub(rf"\b({hosts})\b", "HOST", path)].add(re.sub(rf"\b({hosts})\b", "HOST", shape))
    return dict(found)


def _name(item: dict[str, Any], services: dict[str, str]) -> str:
    """What an item of a list has in common with its counterpart in the other swarm."""
    spec = item.get("Spec", item)
    if "ServiceID" in item:
        return f"{services[item['ServiceID']]} {item['Status']['State']}"
    if "CurrentState" in item:
        return f"{item['Name']} {item['CurrentState'].split()[0]}"
    if "Actor" in item:
        return f"{item['scope']} {item['Type']} {item['Action'].partition(':')[0]}"
    if names := item.get("Names"):
        return f"{names if isinstance(names, str) else names[0]} {item['State']}"
    return spec.get("Availability", "").replace("N/A", "") or spec.get("Name") or item.get("Type", "")


def _fields(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Null, zero and the empty text or list have one shape."""
    if isinstance(value, dict):
        yield path, BLANK if _is_blank(value) else OBJECT
        for key, inner in value.items():
            yield from _fields(inner, f"{path}.{_form(key).replace('.', '_')}".lstrip("."))
    elif not value:
        yield path, EMPTY
    elif isinstance(value, list):
        yield path, LIST
        for inner in value:
            yield from _fields(inner, f"{path}.[]")
    elif not isinstance(value, str):
        yield path, "true" if value is True else "number"
    elif value.isdigit() and path.endswith(_NUMBERS_AS_TEXT):
        yield path, "digits"
    else:
        yield from ((path, repr(_form(part))) for part in (value.split(",") if path in _UNORDERED else [value]))


def _is_blank(value: Any) -> bool:
    return all(map(_is_blank, value.values())) if isinstance(value, dict) else not value


def _form(text: str) -> str:
    for name, pattern in _FORMS.items():
        text = re.sub(pattern, name, text)
    return text
