"""`python launching.py CHANNEL FILE…` runs the container of a sandbox with crun or runc. The arguments are file descriptors.

`unshare` starts this program as the first process of new PID, mount and network namespaces. So the container's processes and
files vanish whenever the program exits. The container shares the network namespace, in which it can reach only the listening
sockets that this program opens on the loopback interface.

CHANNEL is a Unix socket, through which the caller sends the settings and receives the listening sockets. The container
inherits each FILE. When the caller closes the channel or dies, this program removes the container.
"""

import fcntl
import json
import os
import select
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

_BUNDLE = Path("/run")  # a tmpfs hides the host's; the runtime keeps its state there too
_HYBRID = Path("/sys/fs/cgroup/unified")
_PRESERVED = 3  # the first descriptor of --preserve-fds


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(" ".join(done.stderr.split()))


def _set_up_loopback_and_send_listeners(address: str, ports: list[int], caller: socket.socket) -> None:
    _run("ip", "link", "set", "lo", "up")
    if not address.startswith("127."):
        _run("ip", "address", "add", address, "dev", "lo")
    listeners = [socket.create_server((address, port)) for port in ports]
    socket.send_fds(caller, [b"."], [each.fileno() for each in listeners])
    for listener in listeners:
        listener.close()


def _mount_tmpfs(target: Path, options: str) -> None:
    _run("mount", "--no-mtab", "-t", "tmpfs", "-o", f"nosuid,nodev,mode=755,{options}", "sandbox", target)


def _write_bundle(settings: dict[str, Any]) -> None:
    _mount_tmpfs(_BUNDLE, "size=32m")
    (_BUNDLE / "config.json").write_text(json.dumps(settings["container"]))
    root = _BUNDLE / settings["container"]["root"]["path"]
    root.mkdir()
    _mount_tmpfs(root, settings["root_options"])
    (root / "tmp").mkdir()
    os.chown(root / "tmp", settings["user"], settings["user"])
    (root / "etc").mkdir()
    for name, text in settings["etc"].items():
        (root / "etc" / name).write_text(text)


def _choose_and_prepare_runtime(names: list[str]) -> str:
    runtime = next(filter(shutil.which, names), None)
    if runtime is None:
        raise OSError(f"install {' or '.join(names)} on all managers")
    if runtime == "crun" and _HYBRID.is_mount():  # crun refuses hybrid cgroups; this hierarchy has no controllers
        _mount_tmpfs(_HYBRID, "size=4k")
    return runtime


def main(channel: int, *files: int) -> int:
    if os.getpid() != 1:
        raise OSError("launching.py must be started by `unshare`, as the first process of a new PID namespace")
    preserved = range(_PRESERVED, _PRESERVED + len(files))
    caller = socket.socket(fileno=fcntl.fcntl(channel, fcntl.F_DUPFD_CLOEXEC, preserved.stop))
    copies = [fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, preserved.stop) for file in files]  # the numbers may overlap
    for copy, number in zip(copies, preserved, strict=True):
        os.dup2(copy, number)
    os.umask(0o022)
    settings = json.loads(caller.makefile().readline())
    _set_up_loopback_and_send_listeners(settings["address"], settings["ports"], caller)
    _write_bundle(settings)
    runtime = _choose_and_prepare_runtime(settings["runtimes"])
    command = (runtime, "run", f"--preserve-fds={len(files)}", "--no-new-keyring", "sandbox")
    container = subprocess.Popen(command, cwd=_BUNDLE, pass_fds=preserved)
    threading.Thread(target=_kill_when_caller_closes, args=(caller, runtime, container), daemon=True).start()
    return container.wait()


def _kill_when_caller_closes(caller: socket.socket, runtime: str, container: subprocess.Popen[bytes]) -> None:
    """Kills the container once the caller has closed the channel."""
    select.select([caller], [], [])
    while container.returncode is None:  # the runtime cannot kill a container that it is still creating
        subprocess.run((runtime, "kill", "sandbox", "KILL"), capture_output=True, check=False)
        time.sleep(0.1)


if __name__ == "__main__":
    try:
        sys.exit(main(*map(int, sys.argv[1:])))
    except OSError as error:
        sys.exit(f"Error: the leader's host cannot start a sandbox: {error}")
