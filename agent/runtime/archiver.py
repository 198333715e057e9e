"""Only for upgrades: a running `swarmd` of an earlier release starts `agent.exec.copier` by this name.

It passes `ACTION PID CGROUP PATH`. For a container that does not run, CGROUP is empty and PID is its mounts as JSON.
"""

import json
import runpy
import sys

if __name__ == "__main__":
    action, place, cgroup, path = sys.argv[1:]
    view = {"pid": int(place), "group": cgroup} if cgroup else json.loads(place)
    sys.argv[1:] = [json.dumps({"action": action, "path": path, **view})]
    runpy.run_module("agent.exec.copier", run_name="__main__")
