"""Finds the key that encrypts this manager's log. It is created with the log and never replaced.

The key is stored beside the node's key and not beside the log, so that a copy of the log alone reveals nothing. If
there is a log but no key, no new key is created: it could not decrypt the log, and would hide that the right key is
missing. Opening an encrypted log then fails with an error, and an unencrypted log stays unencrypted.
"""

from __future__ import annotations

from pathlib import Path

from orchestrator.manager.options import ManagerPaths


def data_key(paths: ManagerPaths) -> Path | None:
    """The path of the key, or None if there is a log without a key. A new log creates the key at this path."""
    key = paths.data_key
    return key if key.exists() or not has_log(paths) else None


def has_log(paths: ManagerPaths) -> bool:
    """Whether this host has a manager's log."""
    return paths.raft.is_dir() and any(path.suffix in (".journal", ".snapshot") for path in paths.raft.iterdir())
