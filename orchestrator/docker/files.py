"""The status of a container's file, as `docker cp` reads it. Pure."""

import base64
import json
import stat

from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.times import when

# Modes of files as Go has them.
_KINDS = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
}


_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}


def _go_mode(mode: int) -> int:
    bits = sum(theirs for ours, theirs in _BITS.items() if mode & ours)
    return mode & 0o777 | bits | _KINDS.get(stat.S_IFMT(mode), 0)


def path_stat(found: containers.FileStatus) -> str:
    """The value of the header `X-Docker-Container-Path-Stat`."""
    shown = {
        "name": found.name,
        "size": found.size,
        "mode": _go_mode(found.mode),
        "mtime": when(found.modified_at),
        "linkTarget": found.link_target,
    }
    return base64.b64encode(json.dumps(shown).encode()).decode()
