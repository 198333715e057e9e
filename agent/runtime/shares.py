"""Changes the OOM score and the weights of a container that runs already. A new container gets them from its specification."""

import json
from pathlib import Path

from swarm.host import oom
from swarm.host.durable import write_atomically

from agent.runtime import cgroups
from agent.runtime.order import Share


def apply_share(share: Share, parent: str, name: str, configuration: Path) -> None:
    """Applies `share` to the cgroup `name` below `parent`, and to its processes. Raises OSError.

    The score also goes into `configuration`, the container's config.json, from which commands of `exec` get theirs."""
    host, document = cgroups.hierarchies(), json.loads(configuration.read_text())
    if document["process"]["oomScoreAdj"] != share.oom_score:
        for _ in range(2):  # a process that forks during the first pass may give its child the old score
            for pid in cgroups.processes(host, parent, name):
                oom.set_score(pid, share.oom_score)
        document["process"]["oomScoreAdj"] = share.oom_score
        write_atomically(configuration, json.dumps(document).encode(), synced=False)
    cgroups.weigh_disk(host, parent, name, share.disk_weight)
    file, weight = ("cpu.weight", share.cpu_weight) if host.version_2_only else ("cpu.shares", share.cpu_shares)
    if (group := cgroups.group_of(host, "cpu", parent, name)) is not None and (group / file).exists():
        (group / file).write_text(str(weight))
