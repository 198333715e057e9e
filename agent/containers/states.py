"""The states of a container and all transitions between them. Pure.

A container has any number of *runs*. A task's container has one, after those of its steps; a standalone container has one
for each start:

    IDLE → CREATING → CREATED → RUNNING ⇄ PAUSED → EXITED → IDLE → … → REMOVED

From CREATING to EXITED the container holds a process, a cgroup and a network namespace, or parts of them. The clean-up
releases them and leads back to IDLE, from any state. An IDLE container has only files.

A pair of state and event that is not in the table is a bug, and raises.
"""

import enum
from collections.abc import Mapping

from agent.runtime.interface import ContainerState


class State(enum.Enum):
    IDLE = "idle"
    CREATING = "creating"  # the steps of `launch` are in progress, or one has failed
    CREATED = "created"  # the first process waits for the start
    RUNNING = "running"
    PAUSED = "paused"
    EXITED = "exited"
    REMOVED = "removed"


class Event(enum.Enum):
    CREATE = "create"
    CREATED = "created"
    STARTED = "started"
    PAUSED = "paused"
    UNPAUSED = "unpaused"
    EXITED = "exited"
    CLEANED_UP = "cleaned up"
    REMOVED = "removed"


TRANSITIONS: Mapping[State, Mapping[Event, State]] = {
    State.IDLE: {
        Event.CREATE: State.CREATING,
        Event.CLEANED_UP: State.IDLE,
        Event.REMOVED: State.REMOVED,
    },
    State.CREATING: {
        Event.CREATE: State.CREATING,  # a retry
        Event.CREATED: State.CREATED,
        Event.CLEANED_UP: State.IDLE,
    },
    State.CREATED: {
        Event.CREATE: State.CREATING,  # the last agent process was killed before the start
        Event.STARTED: State.RUNNING,
        Event.CLEANED_UP: State.IDLE,
    },
    State.RUNNING: {
        Event.PAUSED: State.PAUSED,
        Event.UNPAUSED: State.RUNNING,  # the last agent process was killed before it recorded this
        Event.EXITED: State.EXITED,
        Event.CLEANED_UP: State.IDLE,
    },
    State.PAUSED: {
        Event.PAUSED: State.PAUSED,  # the last agent process was killed before it recorded this
        Event.UNPAUSED: State.RUNNING,
        Event.EXITED: State.EXITED,
        Event.CLEANED_UP: State.IDLE,
    },
    State.EXITED: {
        Event.CREATE: State.CREATING,
        Event.PAUSED: State.EXITED,  # it exited during the call
        Event.UNPAUSED: State.EXITED,
        Event.EXITED: State.EXITED,  # it was adopted after its exit
        Event.CLEANED_UP: State.IDLE,
    },
    State.REMOVED: {
        Event.CLEANED_UP: State.REMOVED,  # by the search for leftovers
    },
}


def after(state: State, event: Event) -> State:
    """The container's state after the event. Raises AssertionError if the event is impossible in this state."""
    if event not in TRANSITIONS[state]:
        raise AssertionError(f"the event {event.name} is impossible for a container that is {state.value}")
    return TRANSITIONS[state][event]


def adopted(found: ContainerState | None) -> State:
    """The state of a container that an earlier agent process left. `found` is what the runtime has of it."""
    if found is None:
        return State.IDLE
    return State.PAUSED if found.paused else State[found.phase.name]
