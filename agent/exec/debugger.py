"""The program of `swarmctl debug`: a command with the tools and files of the host in a task's network, among its processes.

A process in the task's process namespace is visible to the task. The kernel keeps the task away from it, because the host's
root has more capabilities. With SYS_PTRACE that protection is gone: the task could trace the command, and so reach every file
of the host. Unless AppArmor forbids that, the command then gets a process namespace of its own.
"""

from agent.runtime.interface import Program

_SHELL = ("sh", "-c", 'cd /proc/1/root; command -v bash >/dev/null && exec bash || exec "${SHELL:-sh}"')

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


def debugger(pid: int, arguments: tuple[str, ...], *, apart: bool) -> Program:
    """Runs a command, by default a shell. `pid` is the task's first process, whose files are in /proc/1/root.

    The network, the host name and IPC are the task's. So are the processes that the command sees, unless it is `apart`."""
    command = arguments or _SHELL
    enter = ("nsenter", f"--target={pid}", "--net", "--ipc", "--uts")
    if apart:
        own = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
        return Program((*enter, *own, "sh", "-c", _OWN_PIDS, NOTICE, str(pid), *command))
    return Program((*enter, "--pid", "unshare", "--mount", "sh", "-c", _SHARED_PIDS, "sh", *command))
