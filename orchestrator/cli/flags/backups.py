"""The flags for scheduled backups, of volumes and of the swarm's state."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.v1 import types_pb2 as types
lazy from swarm.specs.storage.backups import set_keep


@dataclass
class BackupFlags:
    backup_to: Annotated[
        str | None,
        typer.Option(
            "--backup-to",
            metavar="TARGET|none",
            help="Make backups in /DIRECTORY, s3:https://HOST/BUCKET or sftp://USER@HOST/DIRECTORY",
        ),
    ] = None
    backup_secret: Annotated[
        str | None,
        typer.Option("--backup-secret", metavar="SECRET", help="Secret with RESTIC_PASSWORD=… and the target's keys"),
    ] = None
    backup_schedule: Annotated[
        str | None, typer.Option("--backup-schedule", metavar="CRON", help="Schedule, in UTC (default @daily)")
    ] = None
    backup_keep: Annotated[
        str | None,
        typer.Option("--backup-keep", metavar="KIND=N,…", help="Retention (default last=3,daily=7,weekly=4,monthly=6)"),
    ] = None

    def set_backups(self, spec: types.VolumeSpec | types.ClusterSpec) -> None:
        """Applies the flags that were given. Raises InvalidArgument."""
        given = {"target": self.backup_to, "secret": self.backup_secret, "schedule": self.backup_schedule}
        for field, value in given.items():
            if value is not None:
                setattr(spec.backups, field, value)
        if self.backup_keep is not None:
            set_keep(spec.backups, self.backup_keep, "--backup-keep")
        if self.backup_to == "none":
            spec.ClearField("backups")
