"""The checks of the small stacks and of the daemons. Each yields a sentence for each violation, and does no I/O."""

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from tests.soak.facts import Ack, Container, Exit, Migration, Problem, Release, Usage, View
from tests.soak.plan import ALBUM, BLOG, LEDGER, Operation
from tests.soak.projects import CONTAINERS

SERVED, OPEN = ("current", "served"), ("pending", "updating")
STACK_OF = {"web": BLOG, "worker": BLOG, "migrate": BLOG, "writer": LEDGER, "album": ALBUM}
FAILOVER = 28.0  # seconds for which a node must be lost before a copy may be promoted

WINDOW = 3  # samples; growth must show in all of them, so that a peak does not count
MEMORY_GROWTH = 40  # MiB; a manager grows by a part of this when it first leads
DESCRIPTOR_GROWTH = 40  # they also depend on the node's tasks, and on the sessions that a manager has
DISK_GROWTH = 24  # MiB, mostly for Raft's log between two snapshots
IMAGES_GROWTH, IMAGE_SIZE = 16, 0.5  # MiB for the layers with busybox, and for each image that is built on them


def releases(
    history: Iterable[Release], bad: Collection[tuple[str, int]], overtaken: Collection[tuple[str, int]]
) -> Iterator[str]:
    """`bad` and `overtaken` have stacks and numbers. A later deployment did not wait for an overtaken release."""
    for release in history:
        key = release.stack, release.number
        if key in bad:
            if release.outcome not in ("rolled back", *OPEN):
                yield f"bad {release} was not rolled back: it is {release.outcome.replace('current', 'served')}"
        elif release.outcome not in (*SERVED, *OPEN) and not (key in overtaken and release.outcome == "superseded"):
            yield f"good {release} did not serve: it is {release.outcome}: {release.error}"


def responses(answered: Collection[str], bad: Collection[str]) -> Iterator[str]:
    for version in sorted(set(answered) & set(bad)):
        yield f"the bad version {version} answered a client"


def client(operation: Operation, ended: Exit) -> Iterator[str]:
    """A fault may break a client with any exit code. Only the release's outcome counts then."""
    if ended.code is None:
        yield f"the client of {operation} did not end"
    elif "Traceback" in ended.output:
        yield f"the client of {operation} printed a traceback"
    elif ended.code == 0 and operation.change.is_bad:
        yield f"the client of {operation} exited with 0"


def unsettled(view: View, recent_write: int) -> Iterator[str]:
    """Why the swarm has not converged. A copy must have `recent_write` or a later one."""
    yield from (f"{node} is not ready" for node in view.unready)
    yield from (f"{release} is {release.outcome}" for release in view.releases if release.outcome in OPEN)
    yield from (f"no response from {where}" for where in view.silent)
    yield from (f"{clone} is still there" for clone in view.clones)
    if sorted(each.role for each in view.containers) != CONTAINERS:
        yield f"these containers run: {_listed(view.containers)}"
    if len(writers := [name for name in view.services if name.startswith(LEDGER)]) != 1:
        yield f"the services of {LEDGER} are {writers}"
    if max(view.copied, default=-1) < recent_write:
        yield "the volume has no recent copy"


def writers(sightings: Iterable[Sequence[Container]]) -> Iterator[str]:
    """Each sighting has containers that ran at the same moment."""
    for containers in sightings:
        for role in ("writer", "album"):
            if len(found := [each for each in containers if each.role == role]) > 1:
                yield f"two writers ran at once: {_listed(found)}"


def writes(
    acks: Sequence[Ack], stored: Collection[int], copied: Collection[int], outages: Mapping[str, float], primary: str
) -> Iterator[str]:
    """Only a failover may lose writes: the last ones of the lost node, which no copy had.

    `copied` is from before the faults. `outages` has the seconds for which they hit each node. `primary` has the volume now.
    """
    turns = [(node, [ack.number for ack in turn]) for node, turn in itertools.groupby(acks, lambda ack: ack.node)]
    for index, (node, numbers) in enumerate(turns):
        if not (lost := [number for number in numbers if number not in stored]):
            continue
        what = f"{len(lost)} writes that {node} acknowledged are lost ({lost[0]} to {lost[-1]})"
        has_left = index + 1 < len(turns) or node != primary
        if not has_left or outages.get(node, 0) < FAILOVER:
            yield f"{what} without a failover"
        elif lost != numbers[-len(lost) :]:
            yield f"{what}, although later ones are stored"
        elif any(number in copied for number in lost):
            yield f"{what}, although a copy had some of them"


def migrations(log: Sequence[Migration], hit: Collection[str]) -> Iterator[str]:
    """A migration that began must end, unless a fault has hit its node."""
    ended = {line.version for line in log if line.has_ended}
    for line in log:
        if line.version not in ended and line.node not in hit:
            yield f"the migration of {line.version} on {line.node} was stopped halfway"


def unreported(unreachable: Iterable[str], problems: Sequence[Problem]) -> Iterator[str]:
    """`unreachable` has stacks. The writer counts under both of its names."""
    for stack in unreachable:
        name = f"{BLOG}_web" if stack == BLOG else LEDGER
        if not any(problem.type == "service" and problem.name.startswith(name) for problem in problems):
            yield f"clients cannot reach {name}, but status names only {[f'{each.type} {each.name}' for each in problems]}"


def duplicates(kept: Mapping[str, Sequence[str]], long_outages: Mapping[str, int]) -> Iterator[str]:
    """Both are by node. Only a failover leaves contents that have writes of their own."""
    for node, volumes in kept.items():
        if len(volumes) > long_outages.get(node, 0):
            yield f"{node} keeps more earlier volumes than failovers explain: {', '.join(volumes)}"


def growth(samples: Sequence[Usage]) -> Iterator[str]:
    """Compares the last samples of each process and disk with its first ones. A restarted process starts anew."""
    for process in samples[-1].memory:
        life = [sample for sample in samples if process in sample.memory]
        if _rise([sample.memory[process] for sample in life]) > MEMORY_GROWTH:
            yield f"{process.name} (pid {process.pid}) has grown by more than {MEMORY_GROWTH} MiB"
        if _rise([sample.descriptors[process] for sample in life]) > DESCRIPTOR_GROWTH:
            yield f"{process.name} (pid {process.pid}) has opened more than {DESCRIPTOR_GROWTH} further descriptors"
    base_images = max(samples[0].images.values())  # they reach each host in time
    for host in samples[-1].disks:
        if _rise([sample.disks[host] for sample in samples if host in sample.disks]) > DISK_GROWTH:
            yield f"the disk of {host} has grown by more than {DISK_GROWTH} MiB, without images, volumes and logs"
        if samples[-1].images[host] - base_images > IMAGES_GROWTH + IMAGE_SIZE * samples[-1].builds:
            yield f"the images of {host} take more space than the builds explain"


def overlap(overlapped: int, rounds: int) -> Iterator[str]:
    """A soak whose operations end before their faults proves nothing."""
    if overlapped * 2 < rounds:
        yield f"the faults hit a running operation in only {overlapped} of {rounds} rounds"


def _rise(values: Sequence[float]) -> float:
    return min(values[-WINDOW:]) - max(values[:WINDOW])


def _listed(containers: Iterable[Container]) -> str:
    return ", ".join(f"{role} {version} on {node}" for role, version, node in sorted(containers))
