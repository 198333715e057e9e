"""Fields that older managers and nodes do not know are never dropped silently."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2
from swarm.basics.errors import FailedPrecondition
from swarm.basics.packing import packed
from swarm.rules.feature_levels import SUPPORTED, Need, check_managers, level_of_node, needed_level
from swarm.v1 import control_pb2, inside_pb2, overview_pb2, system_pb2, types_pb2
from swarm.v1.options_pb2 import known_since
from swarm.v1.users_pb2 import IdentityProviderSpec

from orchestrator.core.store import features
from tests.support.releases import RELEASES, descriptors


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
    released = {level: fields_of(descriptors(level, tmp_path)) for level in RELEASES}
    wrong = []
    for message in requests():
        for field in message.fields:
            known = [level for level, fields in released.items() if field.name in fields.get(message.full_name, ())]
            first = min(known, default=max(RELEASES) + 1)
            # A message that is new as well is only sent in a new field or by a new call.
            older = any(message.full_name in fields for level, fields in released.items() if level < first)
            options = field.GetOptions()
            if older and not (options.HasExtension(known_since) and options.Extensions[known_since] in (0, first)):
                wrong.append(
                    f"{message.name}.{field.name}: [(known_since) = {first}], or 0 if older programs may ignore it"
                )
    assert not wrong, wrong


def test_each_release_is_in_the_table() -> None:
    assert features.SUPPORTED - max(RELEASES) in (0, 1), "add the last release to tests/support/releases.py"


def test_a_packed_spec_needs_the_level_of_its_fields() -> None:
    def needed(**fields: Any) -> Any:
        return needed_level(control_pb2.CreateObjectRequest(spec=packed(IdentityProviderSpec(**fields))))

    assert needed(callback_host="localhost") == (7, "spec.callback_host")
    assert needed(client_id="swarm").level < 7


def test_a_message_needs_the_level_of_its_newest_field() -> None:
    spec = types_pb2.ServiceSpec(name="web", ports=[types_pb2.PortConfig(target_port=80)])
    spec.task.container.labels["a"] = "b"
    request = control_pb2.CreateServiceRequest(spec=spec)
    assert needed_level(request) == Need()
    request.spec.ports[0].host_ip = "127.0.0.1"
    assert needed_level(request) == Need(3, "spec.ports.host_ip")
    check_managers(request, 3)
    with pytest.raises(
        FailedPrecondition, match=r"^spec.ports.host_ip cannot be used yet: it needs feature level 3, and"
    ):
        check_managers(request, 2)


def test_a_dry_run_is_not_sent_to_managers_that_would_make_the_change() -> None:
    assert needed_level(control_pb2.UpdateServiceRequest(dry_run=True)).level == 3


def test_nodes_of_each_release_are_distinguished() -> None:
    described = types_pb2.NodeDescription()
    assert level_of_node(described) == 1
    described.certificate_authority = "key"
    assert level_of_node(described) == 3
    described.feature_level = 4
    assert level_of_node(described) == 4
    assert SUPPORTED >= 3


def test_agents_and_clients_report_the_level_of_the_managers() -> None:
    """`swarm upgrade` waits for the level that the agents of the managers report, and `version` shows it."""
    assert SUPPORTED == features.SUPPORTED
