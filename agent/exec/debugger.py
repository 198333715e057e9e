"""The program of `swarmctl debug`: a command with the tools and files of the host in a task's network, among its processes.

A process in the task's process namespace is visible to the task. The kernel keeps the task away from it, because the host's
root has more capabilities. With SYS_PTRACE that protection is gone: the task could trace the command, and so reach every file
of the host. Unless AppArmor forbids that, the command then gets a process namespace of its own.

The command resolves names as the task does. The mounts for that exist only in its own mount namespace.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path

from agent.runtime.interface import Program

_SHELL = ("sh", "-c", 'cd /proc/1/root; command -v bash >/dev/null && exec bash || exec "${SHELL:-sh}"')

_NAME_FILES = ("/etc/hostname", "/etc/hosts", "/etc/resolv.conf")

# The mounts are read-only, so that an edit that is meant for the host does not change the task. A failure is no reason to
# deny the shell. systemd-resolved, mDNS and nscd would answer from the host's network, so the C library must not ask them.
_NAMES = """
cover() { mount --no-mtab --bind --read-only "$1" "$2" || echo "$2 is that of the host, so names may not resolve." >&2; }
if [ -f /etc/nsswitch.conf ] && copy=$(mktemp -p /dev/shm); then
    sed 's/^hosts:.*/hosts: files dns/' /etc/nsswitch.conf >"$copy" && chmod 644 "$copy" && cover "$copy" /etc/nsswitch.conf
    rm "$copy"
fi
[ ! -S /run/nscd/socket ] || cover /dev/null /run/nscd/socket
"""

# The command needs a /proc that fits its process namespace. A separate mount namespace keeps the host's /proc unchanged.
_SHARED_PIDS = 'mount -t proc proc /proc && exec "$@"'

# /proc/1 is the task's first process here as well, so that a user who looks for the task's files does not find the host's. The
# shell stays the first process of the namespace, because the kernel ignores most signals to that one.
_OWN_PIDS = """
exec 3</proc/"$1" && mount -t proc proc /proc && mount --no-canonicalize --bind /proc/self/fd/3 /proc/1 || exit
exec 3<&-
shift
echo "$0" >&2
"$@"
exit $?
"""
NOTICE = """\
This task has the capability SYS_PTRACE and no AppArmor profile, so it could take
over a command among its processes. You are in its network, but beside them: ps,
kill and strace do not reach them. Its files are in /proc/1/root, and what the
kernel says about its processes is in /proc/1/root/proc."""


def debugger(pid: int, arguments: tuple[str, ...], binds: Mapping[str, Path], *, apart: bool) -> Program:
    """Runs a command, by default a shell. `pid` is the task's first process, whose files are in /proc/1/root.

    The network, the host name and IPC are the task's. So are the processes that the command sees, unless it is `apart`.
    `binds` has the sources of the task's bind mounts, by their targets."""
    covers = (shlex.join(("cover", str(binds[path]), path)) for path in _NAME_FILES if path in binds)
    names = "\n".join((_NAMES, *covers, ""))
    command = arguments or _SHELL
    enter = ("nsenter", f"--target={pid}", "--net", "--ipc", "--uts")
    if apart:
        own = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
        return Program((*enter, *own, "sh", "-c", names + _OWN_PIDS, NOTICE, str(pid), *command))
    return Program((*enter, "--pid", "unshare", "--mount", "sh", "-c", names + _SHARED_PIDS, "sh", *command))
