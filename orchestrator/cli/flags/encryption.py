"""The flags of `swarm init` and `swarm update` for the encryption of traffic between hosts."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.network.mesh import SHORTEST_KEY_ROTATION, SMALLEST_PATH_MTU
from swarm.specs.networking.networks import MAX_MTU
from swarm.specs.syntax import quantities
from swarm.v1 import types_pb2 as types


@dataclass
class EncryptionFlags:
    encrypted: Annotated[
        bool | None,
        typer.Option(
            "--encrypted/--no-encrypted", help="Whether all traffic between hosts is encrypted (new swarms: yes)"
        ),
    ] = None
    path_mtu: Annotated[
        str | None,
        typer.Option("--path-mtu", metavar="BYTES", help="MTU between hosts, for encryption (default 0: detect it)"),
    ] = None
    key_rotation: Annotated[
        str | None,
        typer.Option("--key-rotation", metavar="DURATION", help="Interval between new encryption keys (default 12h)"),
    ] = None

    def apply_encryption(self, spec: types.ClusterSpec) -> None:
        """Writes the flags for encryption into the spec. Raises InvalidArgument."""
        encryption = types.EncryptionSpec()
        encryption.CopyFrom(spec.encryption)
        if self.encrypted is not None:
            encryption.enabled = self.encrypted
        if self.path_mtu is not None:
            encryption.path_mtu = quantities.count(self.path_mtu, "--path-mtu", MAX_MTU)
            if 0 < encryption.path_mtu < SMALLEST_PATH_MTU:
                raise InvalidArgument(
                    f"--path-mtu {self.path_mtu}: give at least {SMALLEST_PATH_MTU}, or 0 to detect it"
                )
        if self.key_rotation is not None:
            encryption.key_rotation.CopyFrom(quantities.duration(self.key_rotation, "--key-rotation"))
            if seconds_of(encryption.key_rotation) < SHORTEST_KEY_ROTATION:
                raise InvalidArgument(f"--key-rotation {self.key_rotation}: give at least 1m; keys always rotate")
        if encryption != spec.encryption:  # even an empty message needs managers that know it
            spec.encryption.CopyFrom(encryption)
