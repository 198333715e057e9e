"""Fields that older managers and nodes do not know are never dropped silently."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2
from swarm.basics.errors import FailedPrecondition
from swarm.basics.packing import packed
from swarm.rules.feature_levels import OLDEST, SUPPORTED, Need, check_managers, needed_level
from swarm.v1 import control_pb2, inside_pb2, overview_pb2, system_pb2
from swarm.v1.options_pb2 import known_since

from tests.support.releases import RELEASES, descriptors
from tests.support.widget import WidgetSpec


def fields_of(release: descriptor_pb2.FileDescriptorSet) -> dict[str, set[str]]:
    """The names of all fields, by message."""
    return {
        f"{file.package}.{message.name}": {field.name for field in message.field}
        for file in release.file
        for message in file.message_type
    }


def requests() -> Iterator[Any]:
    """The messages that users send to managers, with all messages in them."""
    seen: set[str] = set()
    services = [
        service
        for module in (control_pb2, inside_pb2, overview_pb2, system_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
    ]
    left = [method.input_type for service in services for method in service.methods]
    while left:
        message = left.pop()
        if message.full_name not in seen and message.file.package == "swarm.v1":
            seen.add(message.full_name)
            left += [field.message_type for field in message.fields if field.message_type is not None]
            yield message


def test_every_new_field_of_a_request_says_since_when_it_is_known(tmp_path: Path) -> None:
    """If this fails: see proto/swarm/v1/options.proto."""
    released = fields_of(descriptors(OLDEST, tmp_path))
    wrong = []
    # A message that is new as well is only sent in a new field or by a new call.
    for message in (each for each in requests() if each.full_name in released):
        for field in message.fields:
            options = field.GetOptions()
            level = options.Extensions[known_since] if options.HasExtension(known_since) else None
            if field.name in released[message.full_name]:
                if level is not None:
                    wrong.append(f"{message.name}.{field.name}: remove `known_since`, because it is released")
            elif level not in (0, SUPPORTED):
                wrong.append(f"{message.name}.{field.name}: [(known_since) = {SUPPORTED}], or 0 if it may be ignored")
    assert not wrong, wrong


def test_only_the_last_release_may_mix_with_this_version() -> None:
    assert max(RELEASES) == OLDEST, "after a release, add it to tests/support/releases.py and raise OLDEST"
    assert SUPPORTED - OLDEST in (0, 1)


def test_a_message_needs_the_level_of_its_newest_field() -> None:
    request = control_pb2.CreateObjectRequest(spec=packed(WidgetSpec(name="wheel")))
    assert needed_level(request) == Need()
    check_managers(request, OLDEST)
    request = control_pb2.CreateObjectRequest(spec=packed(WidgetSpec(name="wheel", finish="matt")))
    assert needed_level(request) == Need(SUPPORTED, "spec.finish")
    check_managers(request, SUPPORTED)
    with pytest.raises(
        FailedPrecondition, match=rf"^spec.finish cannot be used yet: it needs feature level {SUPPORTED},"
    ):
        check_managers(request, OLDEST)
