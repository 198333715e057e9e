"""`swarm recommended`: the settings that a new swarm on servers has, and that an existing swarm may lack."""

import sys
import textwrap
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import ClusterSpec, EncryptionSpec

from orchestrator.cli.commands.swarm.encryption import follow_change
from orchestrator.cli.flags.swarm_settings import edit_cluster
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session


@dataclass(frozen=True)
class Recommendation:
    flag: str  # of `swarm update`
    setting: ClusterSpec  # only the fields that the flag sets
    effect: str

    def is_on(self, spec: ClusterSpec) -> bool:
        changed = ClusterSpec()
        changed.CopyFrom(spec)
        changed.MergeFrom(self.setting)
        return changed == spec


RECOMMENDATIONS = (
    Recommendation(
        "--safe-updates",
        ClusterSpec(safe_updates=True),
        "Services start new tasks first if that is safe, and roll back after a failure.",
    ),
    Recommendation("--patch-layers", ClusterSpec(patch_layers=True), "Builds write only the changes of a large COPY."),
    Recommendation(
        "--team-limits",
        ClusterSpec(team_limits=True),
        "Teams get default limits, and cannot reach private networks. First allow the addresses that they need.",
    ),
    Recommendation(
        "--firewall",
        ClusterSpec(firewall=True),
        "Only nodes reach the cluster ports. First admit clients that do not use ssh, with --allow-from.",
    ),
    Recommendation(
        "--encrypted",
        ClusterSpec(encryption=EncryptionSpec(enabled=True)),
        "Traffic between hosts is encrypted. First open the UDP ports 7947 and 7948 at your provider.",
    ),
)


def recommended(
    context: typer.Context,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Turn all on without asking")] = False,
) -> None:
    """Show the recommended settings of `swarm update`. On a terminal, offer to turn on each that is off."""
    managers = session(context).control()
    cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
    missing = [each for each in RECOMMENDATIONS if not each.is_on(cluster.spec)]
    for each in RECOMMENDATIONS:
        output.line(f"{'off' if each in missing else 'on':5}{each.flag}")
        for line in textwrap.wrap(each.effect, 74):
            output.line(f"{'':5}{line}")
    if not missing:
        output.line("All recommended settings are on.")
        return
    if not yes and not (sys.stdin.isatty() and sys.stderr.isatty()):
        output.line("To turn all on:  swarmctl swarm recommended --yes")
        return
    chosen = [each for each in missing if yes or typer.confirm(f"Turn on {each.flag}?", err=True)]
    wanted = ClusterSpec()
    for each in chosen:
        wanted.MergeFrom(each.setting)
    if chosen:
        before = edit_cluster(managers, lambda spec: spec.MergeFrom(wanted))
        output.line(f"Turned on {', '.join(each.flag for each in chosen)}.")
        if wanted.encryption.enabled and not before.encryption.enabled:
            follow_change(managers, before)
