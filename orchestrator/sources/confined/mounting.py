"""Only for upgrades: a running manager of an earlier version mounts workspaces by this path, without our packages."""

import runpy
from pathlib import Path

if __name__ == "__main__":
    runpy.run_path(
        str(Path(__file__).parents[2] / "features/delivery/sources/confined/mounting.py"), run_name="__main__"
    )
