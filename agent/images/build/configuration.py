"""The configuration document of a built image. Pure."""

import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from agent.images.build.graph import Plan
from agent.images.build.platforms import fields_of
from agent.images.build.progress import printable
from agent.images.storage.layers import BUILDER_COMMENT, PATCH


class Layer(NamedTuple):
    digest: str
    created_at: float  # seconds since the epoch
    is_patch: bool = False  # it belongs to the same step as the layer before


def image_config(plan: Plan, base: Mapping[str, Any], layers: Sequence[Layer]) -> bytes:
    """The configuration document of the built image.

    `layers` are those of the plan's steps. All times come from them or from the plan, so a cached build has the same id."""
    epoch = plan.epoch
    below = list((base.get("rootfs") or {}).get("diff_ids") or ())
    history = list(base.get("history") or ())
    history += [{}] * (len(below) - sum(not entry.get("empty_layer") for entry in history))
    times = [timestamp(layer.created_at if epoch is None else epoch) for layer in layers]
    created = base.get("created") if epoch is None else timestamp(epoch)
    entries = [(entry.created_by, entry.step is not None) for entry in plan.history]
    steps = sum(not layer.is_patch for layer in layers)
    entries[:0] = [("COPY / /", True)] * (steps - sum(adds for _, adds in entries))  # a context as the base
    for number, layer in enumerate(layers):
        if layer.is_patch:
            base_at = [at for at, (_, adds) in enumerate(entries) if adds][number - 1]
            entries.insert(base_at + 1, (PATCH + entries[base_at][0], True))
    for created_by, adds_layer in entries:
        created = times.pop(0) if adds_layer else created
        entry = {
            "created": created,
            "created_by": printable(created_by),
            "comment": BUILDER_COMMENT,
            "empty_layer": not adds_layer,
        }
        history.append({key: value for key, value in entry.items() if value})
    document = {
        **fields_of(plan.platform),
        **{key: value for key, value in (("created", created), ("author", plan.author)) if value},
        "config": plan.config,
        "history": history,
        "rootfs": {"type": "layers", "diff_ids": [*below, *(layer.digest for layer in layers)]},
    }
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


def timestamp(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")
