"""Decides which hosts change their version and in which order, or why none may. Pure functions.

A host gets a step unless it is already healthy in the wanted version. So the same command continues after an interruption.

Packages have versions of the form RELEASE+DIGEST, so two builds of one release differ, for example in their locks. Daemons
and pip installations report only RELEASE, which matches each of its builds. Only releases have an order.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import some_of
from swarm.rules.feature_levels import OLDEST
from swarm.rules.upgrade_routes import PREVIOUS_RELEASE, STOP_DAEMONS, check_swarm

AFTER_NEW_PROBLEMS = (
    "go back with `swarmctl swarm upgrade --rollback`, or solve them (see `swarmctl status`) and run this command again, "
    "or accept them with --force"
)


@dataclass(frozen=True)
class ListedNode:
    """A node as the managers see it."""

    id: str
    name: str
    address: str
    version: str
    level: int  # the feature level that its version supports
    is_up: bool  # its agent has a session, and its manager is reachable
    is_manager: bool = False
    is_leader: bool = False

    @property
    def is_too_old(self) -> bool:
        """Whether managers of this version refuse it."""
        return bool(self.version) and self.level < OLDEST


@dataclass(frozen=True)
class ListedSwarm:
    id: str
    nodes: Sequence[ListedNode]
    level: int
    unfinished: str = ""  # the version of the upgrade that holds the level
    autolock: bool = False
    ca_pem: bytes = b""


@dataclass(frozen=True)
class Problem:
    """A problem that `status` reports."""

    text: str
    kind: str = ""
    node: str = ""  # the name of the node or manager that has it, if any


@dataclass(frozen=True)
class Installed:
    """A version on a host's disk."""

    directory: str
    version: str
    level: int


@dataclass(frozen=True)
class InspectedHost:
    """A node as it looks over ssh. A version is empty if there is none, or if the process does not answer."""

    node_id: str
    daemon: str  # the version of the running swarmd
    manager: str = ""  # and of the manager, if it knows a leader
    current: Installed | None = None
    previous: Installed | None = None
    packaged: str = ""  # the version of the installed package, whether it runs or not
    running: frozenset[str] = frozenset()  # the versions of the packages from which swarmd and the manager were started
    broken: str = ""  # the directory of a version that it has kept, but that does not start

    def runs(self, version: str, node: ListedNode) -> bool:
        """Whether the node is healthy in this version."""
        versions = {node.version, self.daemon, self.manager if node.is_manager else version, *self.running}
        return node.is_up and all(is_same(each, version) for each in versions)


@dataclass(frozen=True)
class UpgradeStep:
    node: ListedNode
    version: str
    directory: str = ""  # on the way back: where the version is


@dataclass(frozen=True)
class UpgradePlan:
    batches: Sequence[Sequence[UpgradeStep]]  # the steps of a batch run at the same time
    notes: Sequence[str]
    holds_level: bool = True  # afterwards
    # By the name of each node that must not get worse: the kinds of problems that do not stop the upgrade.
    tolerated: Mapping[str, Collection[str]] = field(default_factory=dict)
    failure: str = ""  # why the command fails, even if all steps succeed

    @property
    def steps(self) -> list[UpgradeStep]:
        return [step for batch in self.batches for step in batch]


def plan_upgrade(
    swarm: ListedSwarm,
    hosts: Mapping[str, InspectedHost],
    version: str,
    problems: Sequence[Problem],
    *,
    parallelism: int,
    force: bool,
) -> UpgradePlan:
    """Plans which hosts get the version, and in which batches.

    `hosts` are by node id, and lack the nodes that are left out. `problems` are those of `status`.

    Raises FailedPrecondition."""
    check_levels(swarm)
    if swarm.unfinished and not is_same(swarm.unfinished, version):
        raise FailedPrecondition(
            f"the upgrade to {swarm.unfinished} is not finished; run `swarmctl swarm upgrade` with --finish or --rollback first"
        )
    if newer := [f"{node.name} ({node.version})" for node in swarm.nodes if _is_older(version, node.version)]:
        raise FailedPrecondition(
            f"{version} is older than {some_of(newer)}; use a newer swarmctl, or a newer --package"
        )
    steps = [
        UpgradeStep(node, version)
        for node in swarm.nodes
        if (host := hosts.get(node.id)) and not (is_same(host.packaged, version) and host.runs(version, node))
    ]
    # Workers that are too old are out of service, so their upgrade risks nothing and has no way back.
    serving = [step.node for step in steps if not step.node.is_too_old]
    silent = [node for node in serving if not (node.is_up and hosts[node.id].daemon)]
    problems = problems or [Problem(f"node {node.name} does not answer") for node in silent]
    if serving and problems and not swarm.unfinished and not force:  # later, the upgrade itself may be the cause
        raise error_with("the swarm has problems; solve them first (see `swarmctl status`), or add --force", problems)
    upgraded = {node.name for node in swarm.nodes if node.id in hosts} - {step.node.name for step in steps}
    if swarm.unfinished and not force and (found := [each for each in problems if each.node in upgraded]):
        raise error_with(f"hosts that run {version} have problems; {AFTER_NEW_PROBLEMS}", found)
    tolerated = {
        step.node.name: {each.kind for each in problems if each.node == step.node.name or each.node in upgraded}
        for step in steps
    }
    batches = _batches(swarm, steps, parallelism, force=force)
    return UpgradePlan(batches, _notes(swarm, hosts, steps), bool(serving or swarm.unfinished), tolerated)


def new_problems(plan: UpgradePlan, switched: Collection[str], problems: Sequence[Problem]) -> list[Problem]:
    """The problems that make a node worse off than before the upgrade. `switched` has the names of the nodes so far."""
    watched = plan.tolerated.keys() & switched
    return [each for each in problems if each.node in watched and each.kind not in plan.tolerated[each.node]]


def error_with(advice: str, problems: Sequence[Problem]) -> FailedPrecondition:
    """An error that lists the problems below one line of advice."""
    return FailedPrecondition("\n  ".join((advice, *(each.text for each in problems))))


def check_levels(swarm: ListedSwarm) -> None:
    """Raises FailedPrecondition if the swarm is too old for a rolling upgrade, or a node would not work during one."""
    check_swarm(swarm.level)
    old = [node for node in swarm.nodes if node.is_too_old]
    if names := [f"{node.name} ({node.version})" for node in old if node.is_manager or node.is_up]:
        raise FailedPrecondition(
            f"nothing was changed, because these nodes run a version below feature level {OLDEST}: {some_of(names)}. "
            f"Upgrade them to {PREVIOUS_RELEASE} first. Or stop their daemons, and install this version there: {STOP_DAEMONS}"
        )


def plan_rollback(
    swarm: ListedSwarm, hosts: Mapping[str, InspectedHost], *, parallelism: int, force: bool
) -> UpgradePlan:
    """Takes back the hosts that got the package of the unfinished upgrade. Raises FailedPrecondition."""
    check_may_roll_back(swarm)
    steps, staying, stuck = [], [], []
    for node in swarm.nodes:
        host = hosts.get(node.id)
        if host is None or not is_same(host.packaged, swarm.unfinished):
            continue
        kept = (each for each in (host.current, host.previous) if each and _may_precede(each.version, swarm.unfinished))
        back = next(kept, None)
        if back is None and host.broken:
            stuck.append(f"{node.name} ({host.broken})")
        elif back is None or (back.level < OLDEST <= swarm.level and not node.is_manager):  # or it missed a release
            staying.append(node)
        elif back.level < swarm.level:
            raise FailedPrecondition(
                f"{node.name} cannot go back to {back.version}: the feature level has risen to {swarm.level}, and that "
                f"version knows only {back.level}; to go back anyway, restore a snapshot from before"
            )
        elif back != host.current or not host.runs(back.version, node):
            steps.append(UpgradeStep(node, back.version, back.directory))
    notes = _notes(swarm, hosts, steps)
    if staying:
        notes.append(f"No earlier version to go back to: {some_of([node.name for node in staying])}.")
    failure = ""
    if stuck:
        failure = (
            f"the earlier version does not start on {some_of(stuck)}; repair it there, for example by installing the "
            "Python that its bin/python links to, and run this command again"
        )
    elif all(node in staying for node in swarm.nodes if node.is_manager):
        failure = "no manager has an earlier version; to go back, restore the snapshot that the upgrade saved"
    holds = len(hosts) < len(swarm.nodes) or bool(failure)
    return UpgradePlan(_batches(swarm, steps, parallelism, force=force), notes, holds, failure=failure)


def check_may_roll_back(swarm: ListedSwarm) -> None:
    if not swarm.unfinished:
        raise FailedPrecondition(
            "there is no unfinished upgrade to roll back; to undo a finished one, restore the snapshot that it saved"
        )


def check_may_finish(swarm: ListedSwarm) -> None:
    """Raises FailedPrecondition if a node is not upgraded yet, or a manager is down.

    Workers that are down do not count: a later `swarm upgrade` takes them."""
    behind = [node for node in swarm.nodes if _is_older(node.version, swarm.unfinished)]
    if names := [node.name for node in behind if node.is_up or node.is_manager]:
        raise FailedPrecondition(
            f"not every node runs {swarm.unfinished} yet: {some_of(names)}; run `swarmctl swarm upgrade` first"
        )
    if names := [node.name for node in swarm.nodes if node.is_manager and not node.is_up]:
        raise FailedPrecondition(f"the level rises only if every manager answers; start or remove {some_of(names)}")


def check_quorum(swarm: ListedSwarm, restarting: ListedNode, repaired: Sequence[ListedNode] = ()) -> None:
    """Raises FailedPrecondition if the restart would cost a quorum that a healthy swarm would keep.

    `repaired` will be up by then."""
    managers = [node for node in swarm.nodes if node.is_manager]
    down = [node for node in managers if not node.is_up and node not in repaired]
    is_harmless = not restarting.is_manager or not down or restarting.id in {node.id for node in down}
    if not is_harmless and len(managers) - len(down) - 1 <= len(managers) // 2:
        raise FailedPrecondition(
            f"the managers would lose their quorum while {restarting.name} restarts; "
            f"start {some_of([node.name for node in down])} first, or add --force"
        )


def _batches(
    swarm: ListedSwarm, steps: Sequence[UpgradeStep], parallelism: int, *, force: bool
) -> list[list[UpgradeStep]]:
    """Groups the steps: each manager alone, and then the workers.

    Managers that are down come first, because they cost no quorum. The leader is the last manager, which saves elections."""
    ordered = sorted(steps, key=lambda step: (step.node.is_up, step.node.is_leader, step.node.name))
    managers = [step for step in ordered if step.node.is_manager]
    workers = [step for step in ordered if not step.node.is_manager]
    if not force:
        for step in managers:
            if step.node.is_up:
                check_quorum(swarm, step.node, [each.node for each in managers])
    size = parallelism or len(swarm.nodes)
    return [*([step] for step in managers), *map(list, batched(workers, size, strict=False))]


def _notes(swarm: ListedSwarm, hosts: Mapping[str, InspectedHost], steps: Sequence[UpgradeStep]) -> list[str]:
    notes = []
    if left_out := [node.name for node in swarm.nodes if node.id not in hosts]:
        notes.append(f"Left out: {some_of(left_out)}. Run this command again when they are back.")
    if any(step.node.is_manager for step in steps):
        if (count := sum(node.is_manager for node in swarm.nodes)) < 3:
            have = "a single manager" if count == 1 else "only two managers"
            notes.append(f"The swarm has {have}, so changes wait during a restart. Containers keep running.")
        if swarm.autolock:
            notes.append("This command unlocks each manager. If it is interrupted, you may need the unlock key.")
    return notes


def is_same(version: str, other: str) -> bool:
    """Compares the digests only if both have one."""
    return all(mine == theirs for mine, theirs in zip(version.split("+"), other.split("+"), strict=False))


def _may_precede(version: str, other: str) -> bool:
    return not is_same(version, other) and not _is_older(other, version)


def _is_older(version: str, other: str) -> bool:
    return _release(version) < _release(other)


def _release(version: str) -> list[int]:
    return [int(part) for part in re.findall(r"\d+", version.partition("+")[0])]
