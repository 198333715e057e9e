"""Finds the differences between two specs of a service, and describes them like `inspect --pretty`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from swarm.specs.containers import CONTAINER
from swarm.specs.services import SECTIONS
from swarm.v1.types_pb2 import ServiceSpec


class Difference(NamedTuple):
    """A setting that changed. `before` has only the old values, `after` only the new ones."""

    title: str
    before: list[str]
    after: list[str]


def differences(old: ServiceSpec, new: ServiceSpec, names: Mapping[str, str]) -> Iterator[Difference]:
    """`names` maps the ids of the objects in the specs to their names."""
    for section in SECTIONS:
        for setting in section.settings:
            if not setting.title:
                continue
            before, after = list(setting.show(old, names)), list(setting.show(new, names))
            if before != after:
                title = (
                    f"{section.title}: {setting.title}" if section.title and section is not CONTAINER else setting.title
                )
                gone = [text for text in before if text not in after]
                fresh = [text for text in after if text not in before]
                yield Difference(title, gone, fresh) if gone or fresh else Difference(title, before, after)
