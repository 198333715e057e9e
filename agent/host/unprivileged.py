"""`python unprivileged.py MODULE ARGUMENTS…` gives up root for good, and then runs the module.

The process changes its user itself. The kernel then lets no other process of that user read its memory.

The code may be installed below a directory that only root can enter, such as /root. So the directories of the module search
path are opened first, and those that the new user cannot reach by name are searched through their descriptors.
"""

import ctypes
import os
import runpy
import sys
from pathlib import Path

NOBODY = 65534
_PR_SET_DUMPABLE, _PR_SET_NO_NEW_PRIVS = 4, 38  # prctl(2)


def main() -> None:
    packages = (vars(module).get("__path__") for module in sys.modules.values())
    searched = [sys.path, *(paths for paths in packages if isinstance(paths, list))]
    opened = {path: os.open(path, os.O_PATH) for paths in searched for path in paths if Path(path).is_dir()}
    os.setgroups([])
    os.setresgid(NOBODY, NOBODY, NOBODY)
    os.setresuid(NOBODY, NOBODY, NOBODY)
    for option, value in ((_PR_SET_DUMPABLE, 0), (_PR_SET_NO_NEW_PRIVS, 1)):
        if ctypes.CDLL(None, use_errno=True).prctl(option, value, 0, 0, 0):
            raise OSError(ctypes.get_errno(), "prctl failed")
    detours = {path: f"/proc/self/fd/{number}" for path, number in opened.items() if not os.access(path, os.R_OK)}
    for paths in searched:
        paths[:] = [detours.get(path, path) for path in paths]
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
