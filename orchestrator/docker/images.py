"""Images in Docker's JSON, and the progress of pulls and pushes. Pure.

The node knows images by their full names. Docker's clients use short ones: `alpine` for `docker.io/library/alpine`, or for what
the swarm's default registry has under this name.
"""

import json
import math
import re
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from swarm.basics.errors import NotFound
from swarm.rules.filters import Filters, has_reference, is_true, matches
from swarm.specs.images.references import split_reference
from swarm.specs.images.registries import PUBLIC_INDEX, PUBLIC_REGISTRY
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node

from orchestrator.docker.loose import Loose
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker.times import NEVER, moment, when

FILTERS = ("dangling", "label", "label!", "reference", "before", "since", "until")
NO_NAME = "<none>:<none>"
EMPTY_CONFIG = {  # `inspect` has these fields even if the image leaves them out
    **dict.fromkeys(("Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "Volumes")),
    **dict.fromkeys(("Domainname", "Hostname", "Image", "User", "WorkingDir"), ""),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "OpenStdin", "StdinOnce", "Tty"), False),
}


def short_name(name: str, default_registry: str) -> str:
    """An image's name as a user writes it: `alpine:latest`."""
    return str(split_reference(name).shortened(default_registry))


def as_typed(name: str) -> str:
    """Removes Docker Hub's name, which clients add even if another registry is the default."""
    reference = split_reference(name)
    is_added = reference.registry in (PUBLIC_REGISTRY, PUBLIC_INDEX)
    return str(replace(reference, registry="", path=reference.short_path)) if is_added else name


def tagged(name: str, tag: str) -> str:
    """Joins the two parts that clients send. A tag may be a digest."""
    if not tag or "@" in name:
        return as_typed(name)
    return f"{as_typed(name)}{'@' if ':' in tag else ':'}{tag}"


def names_of(image: node.ImageInfo, default_registry: str) -> tuple[list[str], list[str]]:
    """Its tags and its names with digests."""
    names = [short_name(name, default_registry) for name in image.names]
    tags = [name for name in names if "@" not in name]
    digests = {name for name in names if "@" in name}
    if image.digest:
        digests |= {f"{split_reference(tag).name}@{image.digest}" for tag in tags}
    return tags, sorted(digests)


def listed(image: node.ImageInfo, default_registry: str, version: tuple[int, int]) -> Json:
    tags, digests = names_of(image, default_registry)
    if not tags and version < (1, 43):
        tags, digests = [NO_NAME], digests or ["<none>@<none>"]
    return {
        "Id": image.id,
        "ParentId": "",
        "RepoTags": tags,
        "RepoDigests": digests,
        "Created": image.created_at.seconds,
        "Size": image.size_bytes,
        "SharedSize": -1,
        **({"VirtualSize": image.size_bytes} if version < (1, 44) else {}),
        "Labels": dict(image.labels),
        "Containers": image.containers or -1,
    }


def inspected(found: node.InspectImageResponse, default_registry: str, version: tuple[int, int]) -> Json:
    image, document = found.image, json.loads(found.document or "{}")
    tags, digests = names_of(image, default_registry)
    config = {**EMPTY_CONFIG, **json.loads(found.config or "{}")}
    return {
        "Id": image.id,
        "RepoTags": tags,
        "RepoDigests": digests,
        "Parent": document.get("parent") or "",
        "Comment": document.get("comment") or "",
        "Created": document.get("created") or when(image.created_at),
        "DockerVersion": document.get("docker_version") or "",
        "Author": document.get("author") or "",
        "Config": config,
        "ContainerConfig": config,  # in every version: Compose 1.29 asks for the newest, and crashes without it
        **({"Container": document.get("container") or ""} if version < (1, 45) else {}),
        "Architecture": found.architecture,
        **({"Variant": document["variant"]} if document.get("variant") else {}),
        "Os": found.os or "linux",
        "Size": image.size_bytes,
        **({"VirtualSize": image.size_bytes} if version < (1, 44) else {}),
        "GraphDriver": {"Data": None, "Name": "overlay"},
        "RootFS": {"Type": "layers", "Layers": list(found.layers)},
        "Metadata": {"LastTagTime": NEVER},
    }


def history(found: node.InspectImageResponse, default_registry: str) -> list[Json]:
    """The newest step first. Only it has the id and the names of the image."""
    sizes = iter(found.layer_sizes)
    steps: list[Json] = [
        {
            "Id": "<missing>",
            "Created": _seconds(step.get("created")),
            "CreatedBy": step.get("created_by") or "",
            "Tags": None,
            "Size": 0 if step.get("empty_layer") else next(sizes, 0),
            "Comment": step.get("comment") or "",
        }
        for step in json.loads(found.document or "{}").get("history") or [Loose()]
    ]
    steps[-1] |= {"Id": found.image.id, "Tags": names_of(found.image, default_registry)[0] or None}
    return steps[::-1]


def _seconds(text: str | None) -> int:
    try:
        return int(datetime.fromisoformat(text or "").timestamp())
    except ValueError:
        return 0


def _microseconds(image: node.ImageInfo) -> int:
    """When the image was made. A node knows that to the microsecond, and the further digits are noise of a float."""
    return (image.created_at.ToNanoseconds() + 500) // 1000


def chosen(
    found: Iterable[node.ImageInfo], filters: Filters, default_registry: str, now: float
) -> list[node.ImageInfo]:
    """The images that pass the filters, the newest first.

    Raises InvalidArgument, and NotFound if a filter names a missing image."""
    newest = sorted(found, key=lambda image: image.created_at.ToNanoseconds(), reverse=True)
    patterns = {"reference": [as_typed(pattern) for pattern in filters.get("reference", ())]}

    def created(reference: str) -> float:
        wanted = as_typed(reference)
        for image in newest:
            if wanted in _references(image, default_registry) or image.id.startswith((wanted, f"sha256:{wanted}")):
                return _microseconds(image)
        raise NotFound(f"No such image: {reference[:200]}")

    # Unlike the values of other filters, all of these must match.
    limits = (
        *map(created, filters.get("before", ())),
        *(moment(text, now).ToMicroseconds() for text in filters.get("until", ())),
    )
    latest, earliest = min(limits, default=math.inf), max(map(created, filters.get("since", ())), default=-math.inf)

    def is_wanted(image: node.ImageInfo) -> bool:
        at, references = _microseconds(image), _references(image, default_registry)
        fits = {"dangling": lambda word: is_true(word) == (not names_of(image, default_registry)[0])}
        return earliest < at < latest and has_reference(patterns, references) and matches(filters, fits, image.labels)

    def with_matching_names(image: node.ImageInfo) -> node.ImageInfo:
        """A copy of the image with only the names that match.

        Scripts remove all that `docker images NAME` shows, so it must not show the image's other names."""
        shown = node.ImageInfo()
        shown.CopyFrom(image)
        shown.names[:] = [
            name
            for name in image.names
            if has_reference(patterns, _references(node.ImageInfo(names=[name], digest=image.digest), default_registry))
        ]
        return shown

    with parsing("filters"):
        return [with_matching_names(image) for image in newest if is_wanted(image)]


def _references(image: node.ImageInfo, default_registry: str) -> set[str]:
    tags, digests = names_of(image, default_registry)
    return {*tags, *digests, *(split_reference(tag).name for tag in tags)}


# ----------------------------------------------------------------------------------------------------------- progress

_PULL_STATUSES = "Already exists", "Pulling fs layer", "Pull complete"
_PUSH_STATUSES = "Layer already exists", "Preparing", "Pushed"
_BLOB = re.compile(r"Copying blob (?:sha256:)?([0-9a-f]{12})[0-9a-f]*(.*)")
_HIDDEN_LINES = (
    *("Trying to pull", "Getting image source", "Copying config", "Writing manifest", "Storing signatures"),
    "sha256:",  # the id of the image
)


def line_of(document: Json) -> bytes:
    """One line of a JSON stream."""
    return json.dumps(document).encode() + b"\r\n"


def failure(sentence: str, code: int = 0) -> bytes:
    detail = {"message": sentence, **({"code": code} if code else {})}
    return line_of({"errorDetail": detail, "error": sentence})


class LayerProgress:
    """Translates the node's progress lines for the layers of one pull or push.

    Those say only when a layer begins, so the layers are complete when the whole transfer has succeeded."""

    def __init__(self, *, push: bool = False) -> None:
        self._skipped, self._begun, self._complete = _PUSH_STATUSES if push else _PULL_STATUSES
        self._open: dict[str, None] = {}

    def translate(self, line: str) -> Json | None:
        """None for a line that Docker does not show."""
        if (blob := _BLOB.fullmatch(line)) is None:
            return None if line.startswith(_HIDDEN_LINES) else {"status": line}
        if "skipped" in blob[2]:
            self._open.pop(blob[1], None)
            return _layer_status(blob[1], self._skipped)
        self._open[blob[1]] = None
        return _layer_status(blob[1], self._begun)

    def completions(self) -> list[Json]:
        """The last documents of a transfer that has succeeded."""
        return [_layer_status(layer, self._complete) for layer in self._open]


def _layer_status(layer: str, status: str) -> Json:
    return {"status": status, "progressDetail": {}, "id": layer}


def distribution(found: control.CheckImagesResponse.Image | node.ResolveImageResponse) -> Json:
    return {
        "Descriptor": {"mediaType": "", "digest": found.digest, "size": 0},
        "Platforms": [{"architecture": each.architecture, "os": each.os} for each in found.platforms],
    }
