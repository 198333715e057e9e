"""Finds out whether the daemons that run on this host are too old for a rolling upgrade.

It asks the installed `swarmctl`, of whichever release, with `version` and `info`. The package's `preinst` contains this file,
because it runs before any other is unpacked. So it imports only the standard library, and stays valid on the Python
of each earlier release, from 3.11 on.

A worker does not know its swarm's level. Managers of this version refuse an old one, so an old worker is an obstacle only
while it has a session.
"""

import json
import subprocess
import sys
from typing import Any

TIMEOUT = 60.0  # seconds for each command


def obstacle(swarmctl: str, run_dir: str, oldest: int) -> str:
    """What is below the feature level `oldest`, or "". A daemon that does not answer counts as stopped."""
    versions = ask(swarmctl, run_dir, "version")
    swarm_level = (versions.get("server") or {}).get("feature_level")  # only managers with a leader know it
    if swarm_level and swarm_level < oldest:
        return f"the swarm is at feature level {swarm_level}"
    if versions.get("client", {}).get("feature_level", 0) >= oldest:
        return ""
    info = ask(swarmctl, run_dir, "info")
    daemon = (info.get("nodes") or [{}])[0]
    if (info.get("swarm") or {}).get("version") or daemon.get("role") == "manager":
        return f"this host is a running manager below feature level {oldest}"
    # Early releases do not report `has_session`, but say why they have none.
    if daemon.get("state") == "active" and (daemon.get("has_session") or not daemon.get("message")):
        return f"this host is a running worker below feature level {oldest}, and its managers are not upgraded"
    return ""


def ask(swarmctl: str, run_dir: str, command: str) -> dict[str, Any]:
    """Runs a command on this host and returns its JSON, or nothing if that fails.

    The environment is empty, so that no variable names another swarm."""
    words = [swarmctl, "--host", f"unix://{run_dir}/control.sock", command, "--format", "json"]
    try:
        done = subprocess.run(words, capture_output=True, timeout=TIMEOUT, env={}, check=False)
        return dict(json.loads(done.stdout))
    except (OSError, subprocess.TimeoutExpired, ValueError):
        return {}


if __name__ == "__main__":
    sys.stdout.write(obstacle(sys.argv[1], sys.argv[2], int(sys.argv[3])))
