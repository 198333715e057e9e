"""The secrets and configs of a service, which its containers see as files."""

import hashlib
import hmac
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import check_text, refuse
from swarm.specs.syntax.fields import octal, pairs
from swarm.specs.syntax.quantities import count, truth
from swarm.specs.syntax.setting import Many, SettingContext
from swarm.specs.syntax.values import MAX_UINT32
from swarm.v1 import types_pb2 as types

MAX_FILE_MODE = 0o7777
MAX_UNPACKED_BYTES = 16 << 20  # of a compressed file; each task has it in memory
SHORT_ID = 12  # characters, the same as in lists
_KEYS = ("source", "target", "uid", "gid", "mode", "gzip")


def keyed_digest(key: bytes, data: bytes) -> bytes:
    """Lets managers and clients compare the contents of secrets without sending them."""
    return hmac.new(key, data, hashlib.sha256).digest()


def file_reference(text: str, where: str) -> types.FileReference:
    """Parses `NAME` or `source=NAME,target=PATH,uid=0,gid=0,mode=0444`."""
    given = pairs(text, where, _KEYS, {"src": "source"}) if "=" in text else {"source": text.strip()}
    if not given.get("source"):
        raise InvalidArgument(f"{where} {text!r} names nothing; write NAME, or source=NAME,target=PATH")
    mode = octal(given["mode"], text, where) if "mode" in given else None
    return types.FileReference(
        name=given["source"],
        target=given.get("target", ""),
        uid=count(given.get("uid", "0"), where, MAX_UINT32),
        gid=count(given.get("gid", "0"), where, MAX_UINT32),
        mode=mode or 0,
        mode_is_zero=mode == 0,
        gzip=truth(given.get("gzip", "false"), f"{where} {text!r}:"),
    )


def check_reference(field: str, reference: types.FileReference) -> None:
    if not reference.name and not reference.id:
        raise refuse(field, "a name is required")
    field = f"{field}[{reference.name or reference.id}]"
    check_text(f"{field}.target", reference.target)
    if ".." in reference.target.split("/") or (reference.target and not reference.target.strip("/.")):
        raise refuse(f"{field}.target", f"{reference.target!r} cannot be the path of a file")
    if reference.mode > MAX_FILE_MODE:
        raise refuse(f"{field}.mode", f"{reference.mode:o} is not a file mode; give at most 7777 (octal)")


def show_reference(reference: types.FileReference) -> str:
    """Describes a reference to a secret or config.

    It includes the start of the version's id, so that new content counts as a difference between two specs."""
    version = f" ({reference.id[:SHORT_ID]})" if reference.id else ""
    target = f" on {reference.target}" if reference.target else ""
    owner = f" owner {reference.uid}:{reference.gid}" if reference.uid or reference.gid else ""
    mode = f" mode {reference.mode:04o}" if reference.mode or reference.mode_is_zero else ""
    return f"{reference.name}{version}{target}{owner}{mode}"


class Files(Many):
    """The secrets or configs of a service. `--NAME-rm` removes one by its name. Adding one again updates it to its
    newest version."""

    def __init__(self, flag: str, path: str, title: str) -> None:
        super().__init__(
            flag, path, flag.upper(), f"{title[:-1]} as a file: NAME or source=NAME,target=PATH,mode=0400 (also uid=, gid=)",
            noun=f"a {flag}", title=title, completes=flag, parse=file_reference, show=show_reference,
            key=lambda reference: reference.target or reference.name, check=check_reference, lines=True,
            show_removed=lambda reference: reference.name,
        )  # fmt: skip

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        return [reference for reference in items if word not in (reference.name, reference.id)]
