"""The flags of `swarmctl swarm init`. `swarm join` and `node add` share some of them."""

from dataclasses import dataclass, fields
from pathlib import Path
from typing import Annotated

import typer
from swarm.specs.syntax import quantities
from swarm.v1 import types_pb2 as types

from orchestrator.cli.flags.swarm_settings import Advertise, ClusterFlags, DataPath, Listen

Availability = Annotated[
    str, typer.Option("--availability", metavar="active|pause|drain", help="Whether the host accepts tasks")
]
PackageFiles = Annotated[
    list[Path] | None,
    typer.Option(
        "--package", metavar="FILE", help="Install this .deb instead of this client's version; may be repeated"
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Check the hosts and show the plan, but change nothing")]


@dataclass
class SwarmFlags(ClusterFlags):
    """The settings of a new swarm. The name of each field is that of its flag."""

    default_addr_pool: Annotated[
        list[str] | None, typer.Option("--default-addr-pool", metavar="CIDR", help="Address pool for subnets")
    ] = None
    default_addr_pool_mask_length: Annotated[
        str | None,
        typer.Option("--default-addr-pool-mask-length", metavar="N", help="Prefix length of subnets (default 20)"),
    ] = None
    data_path_port: Annotated[
        str | None, typer.Option("--data-path-port", metavar="PORT", help="UDP port of overlay networks (default 4789)")
    ] = None
    autolock: Annotated[
        bool, typer.Option("--autolock", help="Managers that restart wait for the unlock key (`swarm unlock`)")
    ] = False

    def spec(self) -> types.ClusterSpec:
        """The spec of the new swarm. Raises InvalidArgument."""
        spec = types.ClusterSpec(address_pools=self.default_addr_pool or (), autolock=self.autolock)
        self.apply(spec)
        if self.default_addr_pool_mask_length is not None:
            length = quantities.count(self.default_addr_pool_mask_length, "--default-addr-pool-mask-length", 30)
            spec.subnet_prefix_length = length
        spec.data_path_port = quantities.count(self.data_path_port or "0", "--data-path-port", 65535)
        return spec

    def words(self) -> list[str]:
        """The same settings as arguments of a `swarm init` on another host."""
        words = []
        for field in fields(SwarmFlags):
            given = getattr(self, field.name)
            for value in given if isinstance(given, list) else [given]:
                if value is not None:
                    words.append(
                        f"--{field.name.replace('_', '-')}={str(value).lower() if isinstance(value, bool) else value}"
                    )
        return words


@dataclass
class InitFlags(SwarmFlags):
    advertise_addr: Advertise = ""
    data_path_addr: DataPath = ""
    listen_addr: Listen = ""
    availability: Availability = "active"
    force_new_cluster: Annotated[
        bool, typer.Option("--force-new-cluster", help="The same as `swarm recover --force`, on a manager")
    ] = False
    ssh: Annotated[
        list[str] | None,
        typer.Option("--ssh", metavar="[USER@]HOST[,KEY=VALUE…]", help="Set up this server over ssh; may be repeated"),
    ] = None
    name: Annotated[
        str,
        typer.Option("--name", metavar="CONTEXT", help="Name of the context (default: the first manager's host name)"),
    ] = ""
    package: PackageFiles = None
    dry_run: DryRun = False
