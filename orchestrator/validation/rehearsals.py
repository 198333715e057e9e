"""Checks the settings of rehearsals and clones, as far as that needs no swarm."""

from collections.abc import Iterable, Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.scheduling.schedules import next_firing
from swarm.specs.teams.egress import HOST, parse_destination
from swarm.v1.stacks_pb2 import RehearsalSpec
from swarm.v1.types_pb2 import ServiceSpec, VolumeSpec

ANYWHERE = "all"  # in `StackCopy.egress`
MAX_DESTINATIONS = 32
MAX_CHECK_BYTES = 16 << 10


def check_destinations(destinations: Sequence[str]) -> None:
    """The values of `allow-egress`. Raises InvalidArgument."""
    if len(destinations) > MAX_DESTINATIONS:
        raise InvalidArgument(f"at most {MAX_DESTINATIONS} destinations are possible; name subnets")
    for text in destinations:
        if text.partition(":")[0] == HOST:
            raise InvalidArgument(f"write the host's address instead of `{HOST}`")
        try:
            if text != ANYWHERE:
                parse_destination(text)
        except InvalidArgument:
            raise InvalidArgument(
                f"{text[:80]!r} is not a destination; write 10.1.2.3:5432, 10.1.0.0/16 or {ANYWHERE}"
            ) from None


def check_size(spec: RehearsalSpec) -> None:
    """Raises InvalidArgument if the checks of a rehearsal are too long."""
    if spec.ByteSize() > MAX_CHECK_BYTES:
        raise InvalidArgument("the checks are too long; put the script into the image")


def check_schedule(cron: str) -> None:
    """Raises InvalidArgument if the schedule is malformed or never fires."""
    if next_firing(cron, "", 0) is None:
        raise InvalidArgument(f"the schedule {cron!r} never fires; check its day and month")


def check_backups(stack: str, services: Iterable[ServiceSpec], volumes: Iterable[VolumeSpec]) -> None:
    """Raises FailedPrecondition if a proof of backups would have nothing to restore."""
    if not (any(spec.clone.restore.args for spec in services) or any(volume.backups.target for volume in volumes)):
        raise FailedPrecondition(f'no volume of stack "{stack}" has backups to rehearse; give one `x-backups`')
