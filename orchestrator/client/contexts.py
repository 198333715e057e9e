"""Stores the user's contexts: names for the connections to several swarms.

Each context is a file NAME.json in ~/.config/swarmctl/contexts. The file `current` names the one in use.
"""

import json
import os
import re
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.text.decoding import decoded

DEFAULT = "default"  # this host, or a lab on it; it has no file
VARIABLE = "SWARM_CONTEXT"


class Context(NamedTuple):
    description: str = ""
    host: str = ""
    tls: str = ""
    lab: str = ""
    swarm: str = ""  # the id of the swarm, if it was set up over ssh
    nodes: Mapping[str, str] = {}  # the ssh destinations of its nodes, by node id


def names() -> list[str]:
    return [DEFAULT, *sorted({path.stem for path in _directory().glob("*.json") if is_name(path.stem)} - {DEFAULT})]


def current() -> str:
    """The context of commands that name none."""
    return os.environ.get(VARIABLE) or chosen()


def chosen() -> str:
    """The context that `use` chose."""
    path = _directory() / "current"
    if not os.access(path, os.F_OK):  # also if the home directory is another user's
        return DEFAULT
    return decoded(path.read_bytes(), str(path), "surrogateescape").strip() or DEFAULT


def read(name: str) -> Context:
    """Reads a context. Raises NotFound, InvalidArgument."""
    if name == DEFAULT:
        return Context("This host, or its lab")
    path = _file(name)
    try:
        fields = json.loads(path.read_bytes())
        found = Context(**{key: value for key, value in fields.items() if key in Context._fields})
        texts = (*found[:-1], *found.nodes.values())
    except FileNotFoundError:
        raise _missing(name) from None
    except ValueError, AttributeError:
        found, texts = Context(), ()
    if not (found.host or found.lab) or not all(isinstance(value, str) for value in texts):
        raise InvalidArgument(f"{path} is damaged; run `swarmctl context rm --force {name}`, and create it again")
    return found


def write(name: str, context: Context) -> None:
    _replace(_file(name), json.dumps(context._asdict(), indent=2))


def note_role(name: str, node_id: str, *, is_manager: bool, is_removed: bool = False) -> None:
    """Keeps the hosts of a context that leads over ssh equal to the managers, because commands trust these hosts."""
    old = read(name)
    if node_id not in old.nodes:
        return
    nodes = {id_: each for id_, each in old.nodes.items() if id_ != node_id or not is_removed}
    hosts, address = old.host.split(","), f"ssh://{old.nodes[node_id]}"
    if is_manager and old.host.startswith("ssh://"):
        hosts.append(address)
    elif not any(each == old.nodes[node_id] for id_, each in nodes.items() if id_ != node_id):  # or it has joined again
        hosts = [each for each in hosts if each != address] or hosts
    if (new := old._replace(host=",".join(dict.fromkeys(hosts)), nodes=nodes)) != old:
        write(name, new)


def use(name: str) -> None:
    """Makes a context the current one. Raises the errors of `read`."""
    read(name)
    _replace(_directory() / "current", name)


def remove(name: str) -> None:
    """Removes a context. Raises NotFound, InvalidArgument."""
    path = _file(name)
    if name == chosen():
        use(DEFAULT)
    try:
        path.unlink()
    except FileNotFoundError:
        raise _missing(name) from None
    shutil.rmtree(login_directory(name), ignore_errors=True)


def login_directory(name: str) -> Path:
    """Where `user login` keeps the certificate of a context."""
    return _file(name).with_suffix(".login").absolute()


def check_writable() -> None:
    """Raises FailedPrecondition unless contexts can be stored."""
    with suppress(OSError):
        _directory().mkdir(parents=True, exist_ok=True, mode=0o700)
    if not os.access(_directory(), os.W_OK):
        raise FailedPrecondition(f"{_directory()} cannot be written; set XDG_CONFIG_HOME to a directory of yours")


def _directory() -> Path:
    home = os.path.expanduser("~/.config")  # noqa: PTH111 - pathlib fails for a user without a home directory
    return Path(os.environ.get("XDG_CONFIG_HOME") or home, "swarmctl", "contexts")


def is_name(name: str) -> bool:
    return re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.+-]{0,63}", name) is not None


def check_name(name: str) -> None:
    """Raises InvalidArgument unless a new context may have this name."""
    if name == DEFAULT:
        raise InvalidArgument(f'the context "{DEFAULT}" always means this host; name another one')
    if not is_name(name):
        raise InvalidArgument(f"{name!r} is no name for a context; write up to 64 letters, digits and _.+-, as in shop")


def _file(name: str) -> Path:
    check_name(name)
    return _directory() / f"{name}.json"


def _missing(name: str) -> NotFound:
    return NotFound(f'context "{name}" was not found; choose one of {", ".join(names())}')


def _replace(path: Path, text: str) -> None:
    from swarm.host.durable import write_atomically

    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_atomically(path, f"{text}\n".encode())
