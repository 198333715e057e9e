"""Stands before conmon, crun and rsync on the PATH of a lab, and gives chosen hosts the faults of a broken installation.

As a program, it runs in the bundle of a container that is about to start, and its arguments are the host's faults.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

_STEPS = {
    "conmon": f'[ -z "$faults" ] || {sys.executable} -IS {__file__} $faults\n'
    'case $faults in *logs*) for word; do shift; case $word in k8s-file:*) word=none;; esac; set -- "$@" "$word"; done;; esac',
    "crun": 'case "$faults: $* " in *exec*:*" exec "*) echo "exec is broken" >&2; exit 1;; esac',
    "rsync": 'case "$faults: $*" in *rsync*:*--server*) exit 1;; esac',
}
_NO_NAT = "table ip fault { chain out { type filter hook postrouting priority 0; ct status dnat drop; }; }"


def install(directory: Path) -> None:
    """A host's faults are the words in a file of `directory`, named by the inode of its network namespace."""
    for program, steps in _STEPS.items():
        read = f"faults=$(cat {directory}/$(stat -Lc %i /proc/self/ns/net) 2>/dev/null)"
        (directory / program).write_text(f'#!/bin/sh\n{read}\n{steps}\nexec {shutil.which(program)} "$@"\n')
        (directory / program).chmod(0o755)


def _break(file: Path, faults: list[str]) -> None:
    config = json.loads(file.read_text())
    process, linux = config["process"], config["linux"]
    if "limits" in faults:
        linux["resources"] = {"devices": linux["resources"]["devices"]}
    if "privileges" in faults:
        process["noNewPrivileges"] = False
    if "update" in faults:
        process["args"] = [word.replace("2 >/www/index.html", "2 >/www/lost") for word in process["args"]]
    for fault, path in (("secret", "/run/secrets"), ("volume", "/data")):
        if fault in faults:
            config["mounts"] = [each for each in config["mounts"] if not each["destination"].startswith(path)]
    if "empty" in faults:
        config["mounts"].append({"destination": "/data", "type": "tmpfs", "source": "tmpfs"})
    if "nat" in faults:
        namespace = next(each["path"] for each in linux["namespaces"] if each["type"] == "network")
        subprocess.run(["nsenter", f"--net={namespace}", "nft", _NO_NAT], check=True, timeout=60)
    file.write_text(json.dumps(config))


if __name__ == "__main__" and Path("config.json").exists():
    _break(Path("config.json"), sys.argv[1:])
