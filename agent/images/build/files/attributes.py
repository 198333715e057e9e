"""Reads the values of --chown and --chmod."""

import re
import stat
from collections.abc import Callable
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.host.unpacking import Owner

from agent.runtime.spec.users import accounts, groups_of

_MAX_ID = (1 << 32) - 2
_CLAUSE = re.compile(r"([ugoa]*)((?:[-+=](?:[ugo]|[rwxXst]*))+)")
_ACTION = re.compile(r"([-+=])([^-+=]*)")
_CLASSES = {"u": 0o4700, "g": 0o2070, "o": 0o1007, "a": 0o7777}
_SHIFTS = {"u": 6, "g": 3, "o": 0}
_PERMISSIONS = {"r": 0o444, "w": 0o222, "x": 0o111, "X": 0o111, "s": 0o6000, "t": 0o1000}


def owner_in(root: Path, text: str) -> Owner:
    """Resolves USER[:GROUP] in an image. Raises InvalidArgument if the image lacks a name.

    Without a group, a name brings its group from /etc/passwd, and a number is also the group's."""
    user, _, group = text.partition(":")
    uid = gid = _number(user or "0")
    if uid is None or gid is None:
        account = next((each for each in accounts(root) if each.name == user), None)
        if account is None:
            raise InvalidArgument(f'user "{user}" is not in the image\'s /etc/passwd; create it first, or use a number')
        uid, gid = account.uid, account.gid
    if not group:
        return uid, gid
    gid = _number(group)
    if gid is None:
        gid = next((each.gid for each in groups_of(root) if each.name == group), None)
    if gid is None:
        raise InvalidArgument(f'group "{group}" is not in the image\'s /etc/group; create it first, or use a number')
    return uid, gid


def _number(name: str) -> int | None:
    if name == "root":
        return 0
    return int(name) if re.fullmatch("[0-9]{1,10}", name) and int(name) <= _MAX_ID else None


def mode_change(text: str) -> Callable[[int], int]:
    """Returns a function from a file's `st_mode` to its new permissions. Raises InvalidArgument."""
    if not text:
        return stat.S_IMODE
    if re.fullmatch("0*[0-7]{1,4}", text):
        permissions = int(text, 8)
        return lambda _: permissions
    actions: list[tuple[int, str, str]] = []
    for clause in text.split(","):
        found = _CLAUSE.fullmatch(clause)
        if found is None:
            raise InvalidArgument(f"--chmod={text} is invalid; use an octal mode such as 755, or one such as u+x,go=r")
        affected = 0
        for letter in found[1] or "a":
            affected |= _CLASSES[letter]
        actions += [(affected, operator, letters) for operator, letters in _ACTION.findall(found[2])]

    def change(mode: int) -> int:
        for affected, operator, letters in actions:
            bits = _bits(letters, mode) & affected
            mode = mode & ~bits if operator == "-" else (mode & ~affected if operator == "=" else mode) | bits
        return stat.S_IMODE(mode)

    return change


def _bits(letters: str, mode: int) -> int:
    if letters in _SHIFTS:
        return (mode >> _SHIFTS[letters] & 0o7) * 0o111
    bits = 0
    for letter in letters:
        if letter != "X" or stat.S_ISDIR(mode) or mode & 0o111:
            bits |= _PERMISSIONS[letter]
    return bits
