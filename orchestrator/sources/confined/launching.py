"""Only for upgrades: a running manager of an earlier version launches sandboxes by this path, without our packages."""

import runpy
from pathlib import Path

if __name__ == "__main__":
    runpy.run_path(
        str(Path(__file__).parents[2] / "features/delivery/sources/confined/launching.py"), run_name="__main__"
    )
