"""Which settings of volumes and of their mounts are refused, and with which sentence."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import FRESH_LABEL, OWNER_LABEL
from swarm.specs.storage.volumes import check_volume_mount, check_volume_spec
from swarm.v1.types_pb2 import Mount, VolumeSpec

TMPFS = {"type": "tmpfs", "device": "tmpfs"}
FRESH, OWNED = {FRESH_LABEL: "true"}, {OWNER_LABEL: "1000"}
PLAN, COPY = {"target": "/backups", "secret": "vault"}, {"count": 1}


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ({"options": {**TMPFS, "size": "1g"}}, "options: 'size' is not known; use one of type, o, device"),
        ({"options": {"device": "/srv"}}, "options: type is missing, as in"),
        ({"options": {"type": "nfs"}}, "options: device is missing, as in"),
        ({"options": {**TMPFS, "device": "--all"}}, "options.device: '--all' must not begin with '-'"),
        ({"options": TMPFS, "labels": OWNED}, "labels: .* not for volumes with options; set the owner on their device"),
        ({"driver": "my plugin"}, "driver: 'my plugin' is not a driver; write local, or"),
        ({"driver": ":latest"}, "driver: ':latest' is not a driver"),  # it would pass as local, with unchecked options
        ({"driver": "rclone", "labels": OWNED}, "labels: .* not for volumes of plugins; use the plugin's options"),
        ({"driver": "rclone", "options": {"a=b": "c"}}, "options: 'a=b' is not a .* must not be empty or contain"),
        ({"copies": COPY, "options": TMPFS}, "copies: a volume with options stores its data elsewhere"),
        ({"copies": COPY, "labels": FRESH}, "copies: .* marks a cache, which needs no copies; remove the label, or"),
        ({"copies": {"count": 8}}, "copies.count: 8 is too many; at most 7"),
        ({"copies": {**COPY, "failover": {"seconds": -1}}}, "copies.failover: it must not be negative"),
        ({"copies": {**COPY, "after": "thaw"}}, "copies.after: it needs a command before the copy"),
        ({"backups": PLAN, "options": TMPFS}, "backups: a volume with options stores its data elsewhere; back it up"),
        ({"backups": PLAN, "labels": FRESH}, "backups: .* marks a cache, which needs no backups; remove the label, or"),
        ({"backups": {**PLAN, "images": True}}, "backups.images: only the backups of the swarm's state"),
        ({"backups": {"target": "/backups"}}, "backups.secret: name a secret .* --backup-secret NAME"),
    ],
)
def test_a_wrong_setting_of_a_volume_is_named(fields: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^{sentence}"):
        check_volume_spec(VolumeSpec(**fields))


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ({"subpath": "/etc"}, "subpath: '/etc' must be a path inside the volume"),
        ({"subpath": "a/../../b"}, "subpath: 'a/../../b' must be a path inside the volume"),
        ({"mode": 0o10000}, "mode: 10000 is not a file mode; give at most 7777"),
        ({"mode": 0o700, "spec": {"driver": "rclone"}}, "mode: is not for volumes of plugins"),
        ({"spec": {"copies": COPY}}, "spec.copies: declare the volume: swarmctl volume create --copies 1 NAME"),
        ({"spec": {"backups": PLAN}}, "spec.backups: declare the volume: .* --backup-to TARGET --backup-secret SECRET"),
    ],
)
def test_a_wrong_setting_of_a_mount_is_named(fields: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^mount.volume.{sentence}"):
        check_volume_mount("mount", Mount(source="data", volume=fields))
