"""Swarms for the tests of upgrades. Names that begin with m are managers, and m1 leads."""

from collections.abc import Collection

from swarm.rules.feature_levels import OLDEST, SUPPORTED

from orchestrator.servers.upgrade.plan import InspectedHost, Installed, ListedNode, ListedSwarm

OLD, NEW = Installed("/opt/swarmctl", "26.901.5", OLDEST), Installed("/usr/lib/swarmctl/new", "26.1226.1", SUPPORTED)


def state(
    names: str, *, upgraded: Collection[str] = (), down: Collection[str] = (), level: int = OLD.level
) -> tuple[ListedSwarm, dict[str, InspectedHost]]:
    nodes, hosts = [], {}
    for name in names.split():
        runs = NEW if name in upgraded else OLD
        nodes.append(
            ListedNode(name, name, "", runs.version, runs.level, name not in down, name[0] == "m", name == "m1")
        )
        answer = "" if name in down else runs.version
        kept = (NEW, OLD, NEW.version) if name in upgraded else (None, None, "")
        hosts[name] = InspectedHost(name, answer, answer if name[0] == "m" else "", *kept)
    return ListedSwarm("c", nodes, level, NEW.version if upgraded else ""), hosts
