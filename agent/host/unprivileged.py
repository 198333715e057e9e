"""`python unprivileged.py MODULE ARGUMENTS…` gives up root for good, and then runs the module.

The process changes its user itself. The kernel then lets no other process of that user read its memory.

The code may be installed below a directory that only root can enter, such as /root. So the directories of the module search
path are opened first, and those that the new user cannot reach by name are searched through their descriptors.
"""

import os
import runpy
import sys
from pathlib import Path

from swarm.host import linux

NOBODY = 65534


def main() -> None:
    packages = (vars(module).get("__path__") for module in sys.modules.values())
    searched = [sys.path, *(paths for paths in packages if isinstance(paths, list))]
    opened = {path: os.open(path, os.O_PATH) for paths in searched for path in paths if Path(path).is_dir()}
    os.setgroups([])
    os.setresgid(NOBODY, NOBODY, NOBODY)
    os.setresuid(NOBODY, NOBODY, NOBODY)
    linux.hide_memory()
    linux.forbid_new_privileges()
    detours = {path: f"/proc/self/fd/{number}" for path, number in opened.items() if not os.access(path, os.R_OK)}
    for paths in searched:
        paths[:] = [detours.get(path, path) for path in paths]
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
