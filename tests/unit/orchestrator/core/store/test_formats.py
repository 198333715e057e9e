"""The stored formats of a released feature level never change, so all managers of one level read the log alike."""

from pathlib import Path

import pytest
from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import raft_pb2, store_pb2

from orchestrator.core.store.kinds import KINDS
from tests.support.releases import RELEASES, descriptors

LAST = max(RELEASES)
# The kinds and their messages, by the level that brought them. Add a level when it is released, and never change one.
RELEASED_KINDS = {
    1: {
        "cluster": "Cluster",
        "network": "Network",
        "node": "Node",
        "revision": "ServiceRevision",
        "service": "Service",
        "task": "Task",
    },
    2: {"config": "Config", "secret": "Secret", "volume": "Volume"},
    4: {"login": "Login", "service_login": "ServiceLogins"},
    5: {"image": "Image", "site_certificate": "SiteCertificate"},
    6: {
        "credential": "Credential",
        "plugin": "Plugin",
        "provider": "IdentityProvider",
        "release": "Release",
        "release_file": "ReleaseFile",
        "stack": "Stack",
        "team": "Team",
        "trust-rule": "TrustRule",
        "user": "User",
        "verified_image": "VerifiedImage",
    },
    7: {"source": "Source"},
    11: {"volume-pattern": "VolumePattern"},
}
ENVELOPES = (
    store_pb2.Command,
    store_pb2.SnapshotFrame,
    raft_pb2.RaftConfiguration,
    raft_pb2.RaftJournalCheckpoint,
    raft_pb2.RaftSnapshotHeader,
)
NEW_LEVEL = f"level {LAST} is released; raise SUPPORTED, and write this only at the new level"


def formats(pool: descriptor_pool.DescriptorPool, level: int) -> set[str]:
    """One line for each field and enum value that managers store at this level."""
    names = [each.DESCRIPTOR.name for each in ENVELOPES]
    names += [name for since, kinds in RELEASED_KINDS.items() if since <= level for name in kinds.values()]
    messages, found = [pool.FindMessageTypeByName(f"swarm.v1.{name}") for name in names], set()
    for message in messages:  # the list grows
        for field in message.fields:
            named = field.message_type or field.enum_type
            kind = named.name if named else FieldDescriptorProto.Type.Name(field.type)
            found.add(f"{field.full_name} = {field.number}: {'repeated ' * field.is_repeated}{kind}")
            if field.enum_type:
                found |= {f"{named.full_name}.{value.name} = {value.number}" for value in named.values}
            elif named and named not in messages:
                messages.append(named)
    return found


def formats_in(files: FileDescriptorSet, level: int) -> set[str]:
    pool = descriptor_pool.DescriptorPool()
    for file in files.file:
        pool.Add(file)
    return formats(pool, level)


def test_a_new_kind_needs_a_new_level() -> None:
    released = {kind for kinds in RELEASED_KINDS.values() for kind in kinds.items()}
    present = {(kind.name, kind.message.DESCRIPTOR.name) for kind in KINDS.values() if kind.since <= LAST}
    assert present == released, NEW_LEVEL


@pytest.mark.parametrize("level", RELEASES)
def test_released_fields_stay_and_a_new_one_needs_a_new_level(level: int, tmp_path: Path) -> None:
    released, present = formats_in(descriptors(level, tmp_path), level), formats(descriptor_pool.Default(), level)
    assert not released - present, "swarms have stored these, so they must keep their numbers and types"
    if level == SUPPORTED:
        assert not present - released, NEW_LEVEL


def test_additions_deep_inside_an_object_are_noticed(tmp_path: Path) -> None:
    files = descriptors(LAST, tmp_path)
    before = formats_in(files, LAST)
    (types,) = (file for file in files.file if file.name == "swarm/v1/types.proto")
    (spec,) = (each for each in types.message_type if each.name == "ContainerSpec")
    (states,) = (each for each in types.enum_type if each.name == "TaskState")
    spec.field.add(name="colour", number=9999, type="TYPE_STRING", label="LABEL_OPTIONAL")
    states.value.add(name="TASK_STATE_ASLEEP", number=9999)
    assert formats_in(files, LAST) - before == {
        "swarm.v1.ContainerSpec.colour = 9999: TYPE_STRING",
        "swarm.v1.TaskState.TASK_STATE_ASLEEP = 9999",
    }
