"""Makes short image names in build instructions (`FROM web`) refer to the cluster's default registry.

Elsewhere `reference` completes short names before buildah sees them. But buildah reads build instructions itself and
completes their names through its configuration. Later files override earlier ones:

1. registries.conf
2. /etc/containers/registries.conf.d
3. ~/.config/containers/registries.conf.d

So each build gets a home directory that we prepare. Its last file sets the default registry and clears the host's
aliases for short names, which would take precedence. The user's other configuration files are linked into it. buildah's
option --registries-conf-dir does not help, because buildah takes it for the directory of signatures.
"""

from __future__ import annotations

import contextlib
import json
import tomllib
from collections.abc import Iterable
from pathlib import Path

from swarm.identity.peers import write_atomically

USER_CONFIGURATION = Path(".config/containers")
DROP_INS = "registries.conf.d"
LOGINS = ".docker"
_OURS = "zzz-swarm.conf"  # the last in alphabetical order


def user_home() -> Path:
    """Returns the home directory of the daemon's user, or / if neither HOME nor /etc/passwd names one."""
    try:
        return Path.home()
    except RuntimeError:
        return Path("/")


def drop_in(registry: str, host_texts: Iterable[str]) -> str:
    """Returns a configuration file in which short names refer to `registry`.

    `host_texts` are the texts of the host's registries.conf and drop-ins.
    """
    aliases: set[str] = set()
    for text in host_texts:
        with contextlib.suppress(tomllib.TOMLDecodeError):  # buildah reports syntax errors itself
            found = tomllib.loads(text).get("aliases")
            aliases |= set(found) if isinstance(found, dict) else set()
    lines = [
        f"unqualified-search-registries = {json.dumps([registry])}",
        'short-name-mode = "disabled"',
        "[aliases]",
        *(f'{json.dumps(name)} = ""' for name in sorted(aliases)),
    ]
    return "\n".join(lines) + "\n"


def prepare_home(home: Path, registry: str, host_texts: Iterable[str], user: Path) -> None:
    """Prepares the home directory of builds: links to the configuration in the home directory `user`, plus our file."""
    drop_ins = home / USER_CONFIGURATION / DROP_INS
    drop_ins.mkdir(parents=True, exist_ok=True, mode=0o700)
    _link(user, home, [LOGINS])
    _link(user / USER_CONFIGURATION, home / USER_CONFIGURATION, leave=DROP_INS)
    _link(user / USER_CONFIGURATION / DROP_INS, drop_ins)
    text, path = drop_in(registry, host_texts), drop_ins / _OURS
    if not path.exists() or path.read_text() != text:
        write_atomically(path, text.encode())


def _link(source: Path, target: Path, names: Iterable[str] | None = None, leave: str = "") -> None:
    """Links the entries of `source` into `target` and removes broken links."""
    for link in target.iterdir():
        if link.is_symlink() and not link.exists():
            link.unlink(missing_ok=True)
    wanted = names if names is not None else [entry.name for entry in source.iterdir()] if source.is_dir() else []
    for name in wanted:
        if name != leave and (source / name).exists():
            with contextlib.suppress(FileExistsError):  # it exists already, or another build has just created it
                (target / name).symlink_to(source / name)
