"""Only for upgrades: a running `swarmd` of an earlier release starts `agent.exec.copier` by this name.

It passes `ACTION PID CGROUP PATH`. For a container that does not run, CGROUP is empty and PID is its mounts as JSON.
"""

import json
import sys

from agent.exec import copier

if __name__ == "__main__":
    action, place, cgroup, path = sys.argv[1:]
    view = {"pid": int(place), "group": cgroup} if cgroup else json.loads(place)
    copier.main({"action": action, "path": path, **view})
