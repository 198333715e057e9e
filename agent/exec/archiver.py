"""Copies files out of a container or into it: `archiver pack|follow|unpack|extract PID GROUP PATH`. `follow` packs what a
link leads to. For a container that does not run, GROUP is empty, and PID is the arguments of `copier.enter` as JSON.

The archive is read from standard input or written to standard output. This program enters the container's mount
namespace, so it sees the volumes, and links cannot lead out of the container. It works with any image, because it runs
no program from it.

After entering, this program must not import modules, and libraries must not look up users or groups. Both would read
the container's files.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys

from swarm.host import copying
from swarm.host.unpacking import EXACT, SHARED

_CLONE_NEWNS = 0x00020000  # setns(2)


def enter(pid: int, group: str) -> None:
    """Enters the container's mount namespace and root directory.

    `group` is the container's control group. It shows whether the pid was reused by another process.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    namespace = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
    root = os.open(f"/proc/{pid}/root", os.O_RDONLY | os.O_DIRECTORY)
    with open(f"/proc/{pid}/cgroup") as file:  # noqa: PTH123
        if group not in file.read():
            raise ProcessLookupError(3, "the container has ended")
    sys.meta_path.clear()
    copying.without_names()
    if libc.setns(namespace, _CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "the container's files cannot be entered")
    os.fchdir(root)
    os.chroot(".")


def main() -> None:
    action, place, group, path = sys.argv[1:]
    try:
        if group:
            enter(int(place), group)
        else:
            from agent.exec import copier

            copier.enter(**json.loads(place))
        if action in ("pack", "follow"):
            copying.pack(path, sys.stdout.buffer, follow_link=action == "follow")
            sys.stdout.buffer.flush()
        else:
            owner, permissions = (None, EXACT) if action == "extract" else ((0, 0), SHARED)
            copying.unpack(sys.stdin.buffer, path, owner, permissions)
    except (OSError, copying.TarError) as error:
        reason = f"{error.filename or path}: {error.strerror}" if isinstance(error, OSError) else str(error)
        sys.stderr.write(f"Error: in the container: {reason}\n")
        sys.stderr.flush()
        os._exit(1)
    os._exit(0)  # a normal exit could import modules from the container


if __name__ == "__main__":
    main()
