"""A node's events in Docker's JSON. Pure."""

from swarm.rules.filters import Filters, matches
from swarm.specs.images.references import split_reference
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.images import as_typed
from orchestrator.docker.parts import Json

FILTERS = (
    *("container", "daemon", "event", "image", "label", "network", "node", "plugin", "scope", "service", "type", "volume"),
    *("config", "secret"),
)  # fmt: skip
_TYPES = ("container", "image", "network", "volume")


def shown_event(event: containers.LocalEvent) -> Json:
    """The event as Docker's API shows it.

    `status`, `id` and `from` come from older API versions; some clients still read them."""
    old = {"status": event.action, "id": event.id} if event.type in ("container", "image") else {}
    if event.type == "container":
        old["from"] = event.attributes.get("image", "")
    return {
        **old,
        "Type": event.type,
        "Action": event.action,
        "Actor": {"ID": event.id, "Attributes": dict(event.attributes)},
        "scope": "local",
        "time": event.at.seconds,
        "timeNano": event.at.ToNanoseconds(),
    }


def is_wanted(event: containers.LocalEvent, filters: Filters) -> bool:
    """Whether the event passes the filters. `event=health_status` matches `health_status: healthy`."""
    name = event.attributes.get("name", "")

    def names(kind: str, word: str) -> bool:
        if event.type == kind and event.id.startswith(word):
            return True
        if kind == "image":
            return _names_image(word, name if event.type == kind else event.attributes.get("image", ""))
        return event.type == kind and name.startswith(word)

    fits = {
        "type": lambda word: word == event.type,
        "event": lambda word: word in (event.action, event.action.partition(":")[0]),
        "scope": lambda word: word == "local",
        **{kind: lambda word, kind=kind: names(kind, word) for kind in _TYPES},
        **dict.fromkeys(("service", "node", "secret", "config", "plugin"), lambda word: False),
    }
    return matches(filters, fits, event.attributes)


def _names_image(word: str, image: str) -> bool:
    """Whether `word` is the reference `image`, which it may shorten by the digest, or by the digest and the tag."""
    whole = split_reference(as_typed(image))
    return bool(image) and as_typed(word) in (str(whole), whole.without_digest, whole.name)
