"""The snapshot that an upgrade leaves on a manager's host. It has all secrets, the CA's key and the unlock key.

With autolock, OpenSSL encrypts it: the host still runs the old release, and the way back must work without the new one.
"""

import shlex
from pathlib import Path

from orchestrator.servers import hosts
from orchestrator.servers.installation import layout
from orchestrator.servers.remote import Server
from orchestrator.servers.upgrade.host import TIMEOUT

ENCRYPTED = ".snapshot.enc"
_CIPHER = "openssl enc -aes-256-cbc -pbkdf2"


def save(server: Server, label: str, unlock_key: str) -> Path:
    """Saves a snapshot on the server, encrypted if there is an unlock key.

    Earlier encrypted snapshots are removed, because their key may have been rotated for a reason."""
    server.run(f"install -d -m 700 {layout.SNAPSHOTS}")
    path = layout.SNAPSHOTS / f"before-{label}{ENCRYPTED if unlock_key else '.snapshot'}"
    # Images would make the upgrade slow, and a lost one would stop it.
    command = f"{hosts.SWARMCTL} swarm snapshot save --no-images"
    if not unlock_key:
        server.run(f"{command} {path}", timeout=TIMEOUT)
        return path
    script = f"""
        umask 077; memory=$(mktemp -d -p /dev/shm); trap 'rm -rf "$memory" {path}.partial' EXIT; trap 'exit 1' HUP PIPE TERM
        {command} "$memory/snapshot" </dev/null
        {_CIPHER} -pass stdin -in "$memory/snapshot" -out {path}.partial
        sync {path}.partial; mv {path}.partial {path}; sync {layout.SNAPSHOTS}
        find {layout.SNAPSHOTS} -maxdepth 1 -name 'before-*{ENCRYPTED}' ! -name {path.name} -delete"""
    server.run(script, stdin=f"{unlock_key}\n".encode(), timeout=TIMEOUT)
    return path


def readable(server: Server) -> list[str]:
    """The paths of earlier upgrades' snapshots that are not encrypted."""
    return server.run(f"ls -d {layout.SNAPSHOTS}/before-*.snapshot", check=False).out.splitlines()


def decryption(path: Path) -> str:
    """The command that asks for the unlock key, and decrypts a snapshot into memory."""
    return f"(umask 077; {_CIPHER} -d -in {shlex.quote(str(path))} -out /run/swarm.snapshot)"
