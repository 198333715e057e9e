"""The values of `Effect.outcome`, which never change, and how one effect follows from another."""

from swarm.v1.overview_pb2 import Effect

NEEDS_PERSON = "needs-person"
LOSES_DATA = "loses-data"  # it returns by itself, without the writes since `data_since`
UNKNOWN = "unknown"
RETURNS = "returns"
UNAFFECTED = "unaffected"  # it keeps serving, perhaps with fewer tasks
_WORST_FIRST = (NEEDS_PERSON, LOSES_DATA, UNKNOWN, RETURNS, UNAFFECTED)


def rank(effect: Effect) -> int:
    """The worst outcome has the lowest rank."""
    return _WORST_FIRST.index(effect.outcome)


def inherit(effect: Effect, cause: Effect) -> bool:
    """Makes `effect` at least as bad as that of something that it needs. Returns whether it has changed."""
    before = effect.outcome, effect.seconds
    if rank(cause) < rank(effect):
        effect.outcome, effect.advice = cause.outcome, cause.advice
        effect.reason = f"it needs the {cause.type} {cause.name}"
        effect.ClearField("data_since")
        if cause.HasField("data_since"):
            effect.data_since.CopyFrom(cause.data_since)
    effect.seconds = 0 if effect.outcome == NEEDS_PERSON else max(effect.seconds, cause.seconds)
    return before != (effect.outcome, effect.seconds)
