"""Reports *leftovers*: the outdated files that moved volumes have left on their former nodes.

One note lists them all, so that a drain does not bury real problems under many findings.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from swarm.basics.names import and_more, some_of
from swarm.specs.syntax.wording import memory
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.leftovers import Leftover, leftovers_of
from orchestrator.features.findings.finding import NOTE, finding

MAX_NAMED = 5  # nodes


def leftover_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Reports the files that moved volumes left behind.

    Each team gets a separate note, because its members may see only that team's volumes."""
    by_team: defaultdict[str, list[Leftover]] = defaultdict(list)
    for name in sorted(volume.spec.name for volume in snapshot.table(kinds.VOLUME)):
        team = snapshot.teams.owner_of(name)
        by_team[team.id if team else ""] += leftovers_of(snapshot, name)
    return (_leftover_note(snapshot, found) for found in by_team.values() if found)


def _leftover_note(snapshot: Snapshot, found: Sequence[Leftover]) -> Finding:
    names = sorted({each.used.name for each in found})
    nodes = some_of(sorted({node_name(each.node) for each in found}), MAX_NAMED)
    problem = f"{and_more(names, 1)} left older contents on {nodes}".lstrip()
    if size := sum(each.used.size_bytes for each in found):
        problem += f" ({memory(size)})"
    removable = [each for each in found if each.is_removable]
    if waiting := len(found) - len(removable):
        which = f"{waiting} of them" if removable else "they"
        problem += f"; {which} can be removed only once their node is up and has compared them with the volume"
    command = swarmctl("volume prune --filter leftover=true")
    if len(found) == 1:
        command = swarmctl("volume rm --node {} {}", node_reference(snapshot, found[0].node), names[0])
    advice = f"if you no longer need them: {command}" if removable else ""
    return finding("volume", names[0], "other-contents", problem, advice, severity=NOTE)
