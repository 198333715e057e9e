"""Lists what a lab has created on this machine, so that tests can find leftovers.

The lists have network namespaces, mounts, nftables tables, network links, cgroups, processes and volumes. They contain
only what belongs to the named lab, because other labs may run at the same time.
"""

import subprocess
from collections import Counter
from dataclasses import asdict, dataclass, fields
from pathlib import Path

from orchestrator.lab import wiring
from orchestrator.lab.hosts import process_with_argument, processes
from orchestrator.lab.layout import CGROUP_ROOT, RUN_ROOT, STATE_ROOT, LabHost


@dataclass(frozen=True)
class Inventory:
    """Sorted lines for each kind. Process ids are left out, so that a restarted daemon makes no difference."""

    namespaces: tuple[str, ...]
    mounts: tuple[str, ...]
    rules: tuple[str, ...]
    links: tuple[str, ...]
    cgroups: tuple[str, ...]
    processes: tuple[str, ...]
    volumes: tuple[str, ...]

    def added_since(self, before: Inventory) -> dict[str, list[str]]:
        """What is new since `before`, by kind. Kinds without anything new are left out."""
        found = {}
        for kind in fields(self):
            extra = Counter(getattr(self, kind.name)) - Counter(getattr(before, kind.name))
            if extra:
                found[kind.name] = sorted(extra.elements())
        return found


FORK_SERVER = "swarm.host.forks.server"
EXIT_WHEN_IDLE = ("orchestrator.docker_api", FORK_SERVER)
# These stay on a host after its first standalone container.
LOCAL_TABLE, LOCAL_BRIDGE, LOCAL_CGROUP = "table ip swarm_local", " swl", "/engine"


def take(lab: str) -> Inventory:
    """Everything that belongs to the lab now. Empty if the lab does not exist."""
    namespaces = wiring.namespaces_of(lab)
    rules = [f"root {line}" for line in _tables([]) if line.endswith(f"swarm-lab-{lab}")]
    links: list[str] = []
    for namespace in namespaces:
        enter = ["nsenter", f"--net=/run/netns/{namespace}"]
        rules += [f"{namespace} {line}" for line in _tables(enter)]
        links += [
            f"{namespace} {line.split(':')[1].split('@')[0].strip()}" for line in _lines([*enter, "ip", "-o", "link"])
        ]
    mounts = wiring.mounts_below(RUN_ROOT / lab, STATE_ROOT / lab)
    top = f"{CGROUP_ROOT}/{lab}/"  # ignore the cgroup of each host, which stays after its first container
    cgroups = [str(path) for path in wiring.cgroups_of(f"{CGROUP_ROOT}/{lab}") if "/" in str(path).partition(top)[2]]
    running: list[str] = []
    volumes: list[str] = []
    for host in _hosts(lab):
        found = processes(LabHost(lab, host, "", ""))
        running += [f"{host} {name}" for name in map(program_of, found.all) if name not in EXIT_WHEN_IDLE]
        volumes += [f"{host} {path.name}" for path in (STATE_ROOT / lab / host / "volumes").glob("[!.]*")]
    running += ["forwarder"] if process_with_argument(RUN_ROOT / lab / "forwarder.cfg") else []
    rules = [rule for rule in rules if not rule.endswith(LOCAL_TABLE)]
    links = [link for link in links if LOCAL_BRIDGE not in link]
    cgroups = [path for path in cgroups if not path.endswith(LOCAL_CGROUP)]
    return Inventory(
        tuple(namespaces), tuple(sorted(mounts)), tuple(sorted(rules)), tuple(sorted(links)), tuple(sorted(cgroups)),
        tuple(sorted(running)), tuple(sorted(volumes)),
    )  # fmt: skip


def assert_gone(lab: str) -> None:
    left = {kind: lines for kind, lines in asdict(take(lab)).items() if lines}
    assert not left, f"`lab down` left behind: {left}"


def _hosts(lab: str) -> list[str]:
    found: set[str] = set()
    for root in (RUN_ROOT / lab, STATE_ROOT / lab):
        if root.is_dir():
            found |= {entry.name for entry in root.iterdir() if entry.is_dir()}
    return sorted(found)


def _tables(enter: list[str]) -> list[str]:
    return _lines([*enter, "nft", "list", "tables"])


def _lines(command: list[str]) -> list[str]:
    done = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False)
    return [line for line in done.stdout.splitlines() if line.strip()]


def program_of(pid: int) -> str:
    """A name that stays the same after a restart: the module of a Python daemon, else the binary."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        name = Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return "(ended)"
    if FORK_SERVER in words and not name.startswith("python"):  # one of its children
        return name
    return words[words.index("-m") + 1] if "-m" in words else Path(words[0]).name
