"""The values of `Effect.outcome`, which never change, and how one effect follows from another."""

import math

from swarm.v1.overview_pb2 import Effect

NEEDS_PERSON = "needs-person"
LOSES_DATA = "loses-data"  # it returns by itself, without the writes since `data_since`
UNKNOWN = "unknown"
RETURNS = "returns"
UNAFFECTED = "unaffected"  # it keeps serving, perhaps with fewer tasks
_WORST_FIRST = (NEEDS_PERSON, LOSES_DATA, UNKNOWN, RETURNS, UNAFFECTED)
_UNITS = ((86400, "days"), (3600, "hours"), (60, "minutes"), (1, "s"))


def rank(effect: Effect) -> int:
    """The worst outcome has the lowest rank."""
    return _WORST_FIRST.index(effect.outcome)


def inherit(effect: Effect, cause: Effect) -> bool:
    """Makes `effect` at least as bad as that of something that it needs. Returns whether it has changed."""
    before = _harm(effect), effect.seconds
    if _harm(cause) > _harm(effect):
        effect.outcome, effect.advice = cause.outcome, cause.advice
        effect.lost_seconds, effect.is_routine = cause.lost_seconds, cause.is_routine
        effect.reason = f"it needs the {cause.type} {cause.name}"
        effect.ClearField("data_since")
        if cause.HasField("data_since"):
            effect.data_since.CopyFrom(cause.data_since)
    effect.seconds = 0 if effect.outcome == NEEDS_PERSON else max(effect.seconds, cause.seconds)
    return before != (_harm(effect), effect.seconds)


def _harm(effect: Effect) -> tuple[int, bool, float]:
    """A sort key that puts the worst effect last: by its outcome, and then by the writes that it loses."""
    lost = effect.lost_seconds if effect.HasField("data_since") else math.inf
    return -rank(effect), not effect.is_routine, lost if effect.outcome == LOSES_DATA else 0


def describe_lost_writes(seconds: int) -> str:
    """For example `about 10 s of writes`, or `about 3 hours of writes`."""
    length, unit = next((each for each in _UNITS if seconds >= 2 * each[0]), _UNITS[-1])
    return f"about {round(seconds / length)} {unit} of writes"
